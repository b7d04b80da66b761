"""Simulated faults: their effects, the fault budget, permanent faults and corrupt frames."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.faults.fault_budget import FaultBudget
from jepsen_like.sim.faults.nemesis import FAULT_INJECTORS
from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.net.frame_corruption import FrameCorruptor
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.nodes.setup import NodeSetup
from jepsen_like.sim.runs.plan import (
    ADMIN_TASKS,
    BACKGROUND_FAULTS,
    INTERVAL_FAULTS,
    REAL_LOG_LIMITS,
    Plan,
    generate_plan,
)
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.simulation import Outcome, Simulation, simulate
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import make_machines
from paxos import codec
from paxos.core.config import FEATURE, Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.messages import Accepted, Prepare
from paxos.core.replica import Replica
from tests.jepsen_like.sim.seeds import require_no_violation

VOTERS = tuple(Voter(node, node * 11) for node in (1, 2, 3))
SEEDS_MAX = 60
"""The limit of a search for a state that most seeds reach."""


def small_plan(seed: int, **changes: Any) -> Plan:
    """Return a plan with three nodes on the production log and no background faults."""
    settings: dict[str, Any] = dict.fromkeys(
        ("loss", "duplication", "spikes", "overtaking", "replays", "corruption", "drift"), 0.0
    )
    settings |= {"nodes": 3, "phase1": 2, "phase2": 2, "deliveries": 600, "commands": 60}
    settings |= {"limits": REAL_LOG_LIMITS, "real_log": True, "permanent": False}
    settings |= {"beyond": False, "codec": False, "recorded": False, "calm_s": 0.3}
    settings |= {"churn": (), "feature": FEATURE}
    return replace(generate_plan(seed), **settings | changes)


def small_runs(first_seed: int, **changes: Any) -> Iterator[Outcome]:
    """Simulate small plans lazily. None may violate an invariant."""
    seeds = range(first_seed, first_seed + SEEDS_MAX)
    return require_no_violation(simulate(seed, plan=small_plan(seed, **changes)) for seed in seeds)


@pytest.mark.slow
@pytest.mark.parametrize("kind", INTERVAL_FAULTS)
def test_each_fault_takes_effect_and_violates_no_invariant(kind: str, first_seed: int) -> None:
    outcomes = small_runs(first_seed, faults=(kind,), outbox_bytes=500)
    assert any(outcome.effective_faults for outcome in outcomes)


def test_nemesis_implements_every_fault_that_plans_generate() -> None:
    assert set(FAULT_INJECTORS) == {*INTERVAL_FAULTS, *ADMIN_TASKS}
    assert not set(INTERVAL_FAULTS) & set(BACKGROUND_FAULTS)


def fault_budget_of(count: int, beyond: bool = False) -> tuple[FaultBudget, list[SimNode]]:
    """Return a fault budget for ``count`` nodes with majority quorums, and the nodes."""
    majority = count // 2 + 1
    plan = small_plan(0, nodes=count, phase1=majority, phase2=majority, real_log=False)
    cluster = Cluster(World(0, plan, None), Replica, lambda: make_machines(False))
    return FaultBudget(
        cluster.nodes, cluster.invariants.needed_configurations, beyond
    ), cluster.nodes


def test_fault_budget_preserves_a_quorum() -> None:
    fault_budget, nodes = fault_budget_of(5)
    spent = [fault_budget.try_reserve_data_loss(nodes[number - 1]) for number in (2, 2, 4, 5)]
    assert spent == [True, False, True, False]
    assert [node.voter.node for node in fault_budget.intact_nodes] == [1, 3, 5]


def test_unlimited_fault_budget_allows_losing_every_node() -> None:
    fault_budget, nodes = fault_budget_of(3, beyond=True)
    assert all(fault_budget.try_reserve_data_loss(node) for node in nodes)
    assert fault_budget.intact_nodes == []


def test_fault_budget_is_replenished_once_a_node_is_repaired() -> None:
    fault_budget, nodes = fault_budget_of(3)
    assert fault_budget.try_reserve_data_loss(nodes[0])
    assert not fault_budget.try_reserve_data_loss(nodes[1])
    nodes[0].start()
    nodes[0].facts.corrupt_slots[7] = None
    assert nodes[0] not in fault_budget.intact_nodes
    nodes[0].facts.corrupt_slots.clear()
    assert nodes[0] in fault_budget.intact_nodes
    assert fault_budget.try_reserve_data_loss(nodes[1])


def test_fault_budget_rejects_a_configuration_that_needs_a_lost_node() -> None:
    fault_budget, nodes = fault_budget_of(3)
    voters = frozenset(node.voter for node in nodes)
    everyone = Configuration(2, Quorums(voters, 3, 1))
    assert fault_budget.allows_configuration(everyone)
    assert fault_budget.try_reserve_data_loss(nodes[2])
    assert not fault_budget.allows_configuration(everyone)


@pytest.mark.slow
def test_quorum_loss_gives_unknown_outcomes_and_no_liveness_violation(first_seed: int) -> None:
    outcomes = small_runs(first_seed, beyond=True, faults=("wiped disk",), calm_s=0.2)
    assert any(
        outcome.coverage["no quorum was left"] == 1 and outcome.coverage["outcome was unknown"]
        for outcome in outcomes
    )


@pytest.mark.slow
def test_permanent_faults_outside_the_quorum_violate_no_invariant(first_seed: int) -> None:
    fates = set()
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        trace: list[str] = []
        plan = small_plan(seed, permanent=True, faults=("partition", "kill"), real_log=False)
        world = World(seed, plan, trace.append)
        assert Simulation(world, Replica, Schedule(())).execute().number is None, seed
        fates |= {line.rsplit("stays ", 1)[1] for line in trace if " stays " in line}
        if len(fates) > 2:
            break
    assert len(fates) > 2


@pytest.fixture
def garbler() -> FrameCorruptor:
    founding = Configuration(1, Quorums.majority(VOTERS))
    setup = NodeSetup(founding, 4, Replica, lambda: make_machines(False), codec.unpack_batch)
    return FrameCorruptor(World(1, small_plan(1), None), setup, VOTERS[0])


def test_corrupt_frames_do_not_crash_the_decoder_or_replica(garbler: FrameCorruptor) -> None:
    rng = random.Random(1)
    for number in range(300):
        garbler.fuzz_peer_frame(rng, VOTERS[1], Prepare(Ballot(number + 1, 2), 0))
        garbler.fuzz_peer_frame(rng, VOTERS[2], Accepted(Ballot(number + 1, 2), number, 0))


def test_decoder_crash_on_a_corrupt_frame_is_a_violation(
    garbler: FrameCorruptor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def careless(frame: bytes) -> None:
        raise IndexError(frame)

    monkeypatch.setattr(codec, "decode_peer", careless)
    with pytest.raises(Violation, match="the decoder raised IndexError"):
        garbler.fuzz_peer_frame(random.Random(1), VOTERS[1], Prepare(Ballot(1, 2), 0))


def test_replica_crash_on_a_corrupt_message_is_a_violation(
    garbler: FrameCorruptor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def careless(*_: object) -> None:
        raise KeyError("a slot that is not there")

    monkeypatch.setattr(Replica, "handle", careless)
    monkeypatch.setattr(codec, "decode_peer", lambda _: Prepare(Ballot(9, 2), 0))
    with pytest.raises(Violation, match="a replica raised KeyError"):
        garbler.fuzz_peer_frame(random.Random(1), VOTERS[1], Prepare(Ballot(1, 2), 0))
