"""Simulations are deterministic, and sweeps require coverage. ``test_seeds.py`` runs the seeds."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.coverage import REQUIRED_POINTS
from jepsen_like.sim.runs.plan import (
    BACKGROUND_FAULTS,
    FAULT_EFFECT_NAMES,
    INTERVAL_FAULTS,
    Plan,
    generate_plan,
    generate_profile_plan,
)
from jepsen_like.sim.runs.schedule import Schedule, generate_schedule
from jepsen_like.sim.runs.sweep import DEFAULT_REPLICA_FACTORY, LONG_SWEEP_SEEDS, Summary, sweep
from jepsen_like.sim.simulation import Simulation, simulate
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import make_machines
from paxos.core.config import FEATURE
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.errors import ConfigurationInvalid
from paxos.core.limits import Limits
from paxos.core.replica import Replica, Role

ROOT = Path(__file__).parents[3]

DIGEST_OF_TRACE = """
import hashlib
from jepsen_like.sim.simulation import simulate
digest = hashlib.sha256()
for seed in {seeds}:
    simulate(seed, sink=lambda line: digest.update(line.encode() + b"\\n"))
print(digest.hexdigest())
"""


ENVIRONMENTS = (
    {"PYTHONHASHSEED": "0"},
    {"PYTHONHASHSEED": "4711", "TZ": "Asia/Kathmandu", "LC_ALL": "tr_TR.UTF-8"},
    {"PYTHONHASHSEED": "4711", "PYTHONOPTIMIZE": "1", "LC_ALL": "C", "TZ": "America/St_Johns"},
)


def digest_of_trace(seeds: list[int], surroundings: dict[str, str]) -> str:
    """Run seeds in a process of their own, and return the digest of their traces."""
    done = subprocess.run(
        [sys.executable, "-c", DIGEST_OF_TRACE.format(seeds=seeds)],
        cwd=ROOT,
        env=surroundings,
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


def first_seed_with(wanted: Callable[[Plan], bool]) -> int:
    return next(seed for seed in range(10_000) if wanted(generate_plan(seed)))


@pytest.mark.slow
@pytest.mark.gate
def test_cluster_slower_than_the_client_timeout_still_makes_progress() -> None:
    plan = generate_plan(1)
    limits = Limits(batch_bytes_max=200)  # of one slot at a time: others wait for seconds
    timing = replace(plan.timing, election_timeout_s=0.5, heartbeat_interval_s=0.125)
    plan = replace(plan, nodes=3, phase1=2, phase2=2, alpha=1, faults=(), limits=limits)
    plan = replace(plan, timing=timing, sync_s=(0.1, 0.1), latency_s=(0.001, 0.001), think_s=0.05)
    plan = replace(plan, clients=5, outstanding=4, burst=8, impatient=0.0, real_log=False)
    outcome = simulate(1, plan=plan)
    assert (outcome.number, outcome.text) == (None, "")
    assert outcome.commands >= 200


@pytest.mark.slow
@pytest.mark.parametrize(
    "wanted",
    [
        pytest.param(lambda plan: plan.real_log and plan.codec, id="log-and-codec"),
        pytest.param(lambda plan: plan.edge_config and plan.watchers, id="edge-config"),
        pytest.param(lambda plan: plan.corruption and plan.recorded, id="corruption"),
        pytest.param(lambda plan: plan.real_log and "bit rot" in plan.faults, id="rot"),
        pytest.param(lambda plan: plan.nodes == 7 and plan.permanent, id="seven-nodes"),
    ],
)
def test_trace_is_independent_of_hash_seed_locale_and_time_zone(
    wanted: Callable[[Plan], bool],
) -> None:
    seed = first_seed_with(wanted)
    digests = {digest_of_trace([seed], surroundings) for surroundings in ENVIRONMENTS}
    assert len(digests) == 1
    assert digests != {hashlib.sha256().hexdigest() + "\n"}


@pytest.mark.slow
@pytest.mark.gate
def test_same_seed_gives_the_same_trace_within_one_process() -> None:
    traces: list[list[str]] = [[], []]
    for trace in traces:
        simulate(first_seed_with(lambda plan: plan.real_log), sink=trace.append)
    assert traces[0] == traces[1]


@pytest.mark.slow
def test_removing_a_fault_leaves_the_trace_before_it_unchanged() -> None:
    plan = generate_plan(8)
    schedule = generate_schedule(8, plan)
    assert len(schedule.spells) > 3
    told: list[list[str]] = [[], []]
    left_out = schedule.spells[2]
    shorter = replace(schedule, spells=tuple(s for s in schedule.spells if s is not left_out))
    for trace, tried in zip(told, (schedule, shorter), strict=True):
        simulate(8, sink=trace.append, plan=plan, schedule=tried)
    same = next(i for i, (a, b) in enumerate(zip(*told, strict=False)) if a != b)
    assert f"nemesis: spell {left_out.number}," in told[0][same]


@pytest.mark.slow
def test_skipping_an_operation_does_not_change_the_other_operations() -> None:
    plan = replace(generate_plan(3), faults=(), watchers=0)
    # Every element that is written names its client and operation.
    whole = commands_of(3, plan, Schedule((), operations_max=6))
    client, number, _ = min(whole).split(".")
    skip = frozenset({(int(client), int(number))})
    rest = commands_of(3, plan, Schedule((), skip, operations_max=6))
    assert rest == {text for text in whole if not text.startswith(f"{client}.{number}.")} != whole


def commands_of(seed: int, plan: Plan, schedule: Schedule) -> set[str]:
    world = World(seed, plan, lambda _: None)
    simulation = Simulation(world, Replica, schedule)
    assert simulation.execute().number is None
    assert simulation.recorder is not None
    asked = [e.value for e in simulation.recorder.entries if e.f in {"write", "append"}]
    return {value for value in asked if ".0." not in value}


def test_witness_whose_disk_is_wiped_stays_a_witness() -> None:
    world = World(1, generate_plan(1), None)
    cluster = Cluster(world, Replica, partial(make_machines, False, False))
    node = cluster.join(7, witness=True)
    node.wipe(8)
    assert (node.voter.incarnation, node.facts.runs_state_machines) == (8, False)
    assert node._roles == {Role.ACCEPTOR}


def test_delayed_frame_of_a_wiped_node_is_not_attributed_to_its_new_incarnation() -> None:
    world = World(1, generate_plan(1), None)
    cluster = Cluster(world, Replica, partial(make_machines, False, False))
    node = cluster.join(7, witness=False)
    before, network = node.voter, cluster.network
    node.wipe(8)
    way, held = network._links[before.node, 1], []
    way.pair.up, way.cuts = True, ["a cut"]
    network._on_blocked = lambda _, messages: held.extend(messages)
    network._deliver(way, before, None, ["of the old one"])
    network._deliver(way, node.voter, None, ["of the new one"])
    assert held == ["of the new one"]


@pytest.mark.slow
def test_outcome_lists_effective_faults_and_counts_operations() -> None:
    outcome = simulate(8)
    numbers = [spell.number for spell in generate_schedule(8, generate_plan(8)).spells]
    assert outcome.effective_faults
    assert set(outcome.effective_faults) <= set(numbers)
    assert outcome.operations >= outcome.commands > 0


def test_long_sweep_requires_every_fault_and_coverage_point() -> None:
    summary = Summary(seeds=LONG_SWEEP_SEEDS)
    for name in FAULT_EFFECT_NAMES:
        summary.effects[name] = summary.faults = 3 * LONG_SWEEP_SEEDS
    summary.effects["pause"] = 0
    summary.coverage = dict.fromkeys(REQUIRED_POINTS, 1) | {"no-op was chosen": 0}
    summary.deliveries = summary.commands = summary.leader_changes = 10**9
    assert summary.coverage_gaps() == [
        "fault effect never occurred: pause",
        "never reached: no-op was chosen",
    ]


def test_long_churn_sweep_does_not_require_every_coverage_point() -> None:
    summary = Summary("churn", seeds=LONG_SWEEP_SEEDS, faults=3 * LONG_SWEEP_SEEDS)
    summary.deliveries = summary.commands = summary.leader_changes = 10**9
    assert summary.coverage_gaps() == []


def test_churn_profile_always_plans_membership_changes() -> None:
    plans = [generate_profile_plan("churn", seed) for seed in range(200)]
    assert all(plan.churn and plan.feature == FEATURE and not plan.beyond for plan in plans)
    assert [generate_profile_plan("swarm", seed) for seed in range(20)] == list(
        map(generate_plan, range(20))
    )


@pytest.mark.slow
def test_tracing_does_not_change_the_outcome() -> None:
    lines: list[str] = []
    assert simulate(5) == simulate(5, sink=lines.append)
    assert len(lines) > 1000


@pytest.mark.slow
def test_different_seeds_give_different_traces() -> None:
    traces: list[list[str]] = [[], []]
    for seed, trace in enumerate(traces):
        simulate(seed, sink=trace.append)
    assert traces[0] != traces[1]


@pytest.mark.slow
def test_sweep_summary_is_independent_of_the_job_count() -> None:
    sums = [sweep(range(7), jobs, DEFAULT_REPLICA_FACTORY, lambda _: None) for jobs in (1, 2)]
    assert sums[0] == sums[1]


def test_plans_cover_every_fault_and_cluster_size() -> None:
    plans = [generate_plan(seed) for seed in range(500)]
    assert set().union(*(plan.faults for plan in plans)) == {*INTERVAL_FAULTS, *BACKGROUND_FAULTS}
    assert {plan.nodes for plan in plans} == set(range(1, 8))
    assert any(not plan.faults for plan in plans)
    assert 1 in {plan.alpha for plan in plans}
    assert all(plan.phase1 + plan.phase2 > plan.nodes for plan in plans)
    assert any(plan.phase1 != plan.phase2 for plan in plans)


@pytest.mark.slow
def test_replica_that_fails_to_restart_is_reported_as_a_violation() -> None:
    def start_only_when_empty(voter, configurations, recovered, *arguments, **options):
        if recovered.promised > BALLOT_ZERO:
            raise ConfigurationInvalid("the snapshot is incomplete")
        return Replica(voter, configurations, recovered, *arguments, **options)

    outcomes = (simulate(seed, start_only_when_empty) for seed in range(60))
    outcome = next(each for each in outcomes if each.number is not None)
    assert outcome.number == 0
    assert outcome.text.endswith("('the snapshot is incomplete') at restart")
