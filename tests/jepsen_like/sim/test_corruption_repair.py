"""Simulations in which a corrupt node's peers have compacted the slots that it lost."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.plan import generate_plan
from jepsen_like.sim.replay import Case
from jepsen_like.sim.schedule import generate_schedule
from jepsen_like.sim.shrink import run_case
from paxos.core.replica import Replica

MARK = "unknown slot was mended by a snapshot"
# About one bit rot seed in 15 reaches MARK. A change to what nodes write to the log changes which.
SEEDS = (48, 568, 657)


def compacting(seed: int) -> Case:
    """Return a case with log corruption and aggressive compaction."""
    plan = generate_plan(seed)
    limits = replace(plan.limits, snapshot_entries=4, kept_entries=0)
    plan = replace(plan, limits=limits, codec=False)
    return Case(seed, plan, generate_schedule(seed, plan))


@pytest.mark.slow
def test_corrupt_slots_compacted_on_all_peers_are_repaired_by_a_snapshot() -> None:
    outcomes = [run_case(compacting(seed), Replica) for seed in SEEDS]
    assert [outcome.text for outcome in outcomes if outcome.number is not None] == []
    assert sum(outcome.coverage[MARK] for outcome in outcomes) > 0
