"""Simulations in which a node receives a chunk of one snapshot while fetching another."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.runs.plan import generate_plan
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.schedule import generate_schedule
from jepsen_like.sim.runs.shrink import run_case
from paxos.core.config import FEATURE
from paxos.core.replica import Replica
from tests.jepsen_like.sim.seeds import run_until_reached
from tests.jepsen_like.sim.variants import MixesSnapshots

MARK = "piece of another snapshot came"
SEEDS_MAX = 40
"""Every second seed reaches ``MARK``."""


def mixing(seed: int) -> Case:
    """Return a case with frequent snapshots, small chunks and 10% replayed messages.

    With five nodes that lag in turn, one still has what another has compacted.
    """
    plan = generate_plan(seed)
    timeout = plan.timing.election_timeout_s
    limits = replace(
        plan.limits,
        snapshot_entries=4,
        snapshot_log_bytes=10**9,
        kept_entries=0,
        snapshot_chunk_bytes=64,
    )
    plan = replace(
        plan,
        nodes=5,
        phase1=3,
        phase2=3,
        alpha=8,
        limits=limits,
        feature=FEATURE,
        faults=("partition", "disconnect", "kill", "pause", "slow link"),
        replays=0.1,
        latency_s=(0.01, 0.01),
        calm_s=timeout * 0.5,
        spell_s=timeout,
        churn=(),
        corruption=0.0,
        codec=False,
        real_log=False,
        edge_config=False,
        permanent=False,
        beyond=False,
    )
    return Case(seed, plan, generate_schedule(seed, plan))


@pytest.mark.slow
def test_chunks_of_different_snapshots_are_not_mixed(first_seed: int) -> None:
    seeds = range(first_seed, first_seed + SEEDS_MAX)
    run_until_reached((run_case(mixing(seed), Replica) for seed in seeds), [MARK])


@pytest.mark.slow
def test_checker_detects_mixing_chunks_of_two_snapshots() -> None:
    assert any(run_case(mixing(seed), MixesSnapshots).number == 6 for seed in range(SEEDS_MAX))
