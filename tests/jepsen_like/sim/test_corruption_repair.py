"""Simulations in which a corrupt node's peers have compacted the slots that it lost."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import count, islice

import pytest

from jepsen_like.sim.runs.plan import CORRUPTION_FAULTS, generate_plan
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.schedule import generate_schedule
from jepsen_like.sim.runs.shrink import run_case
from jepsen_like.sim.simulation import Outcome
from paxos.core.replica import Replica
from tests.jepsen_like.sim.seeds import require_no_violation, run_until_reached

MARK = "unknown slot was mended by a snapshot"


def compacting_runs(first_seed: int) -> Iterator[Outcome]:
    """Run the seeds whose main fault is log corruption, with aggressive compaction."""
    for seed in count(first_seed):
        plan = generate_plan(seed)
        if plan.faults[:1] == CORRUPTION_FAULTS:
            limits = replace(plan.limits, snapshot_entries=4, kept_entries=0)
            plan = replace(plan, limits=limits, codec=False)
            yield run_case(Case(seed, plan, generate_schedule(seed, plan)), Replica)


@pytest.mark.slow
def test_corruption_with_aggressive_compaction_violates_no_invariant(first_seed: int) -> None:
    outcomes = require_no_violation(compacting_runs(first_seed))
    assert len(list(islice(outcomes, 3))) == 3


@pytest.mark.nightly
def test_corrupt_slots_compacted_on_all_peers_are_repaired_by_a_snapshot(first_seed: int) -> None:
    # About one run in 10 reaches the point.
    run_until_reached(islice(compacting_runs(first_seed), 300), [MARK])
