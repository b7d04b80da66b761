"""The default profile reaches the read barrier's rare states."""

from __future__ import annotations

import pytest

from jepsen_like.sim.runs.plan import READ_BARRIER_FAULTS, generate_plan
from jepsen_like.sim.simulation import simulate
from tests.jepsen_like.sim.seeds import run_until_reached

POINTS = (
    "barrier skipped a stuck slot",
    "follower had applied a stuck slot",
    "barrier slot decreased",
    "barrier round was lost",
    "unsubscribed replica needed a shared slot",
)
SEEDS_MAX = 600
"""One seed in ten has the fault, and a third or more of those reach each point."""


@pytest.mark.slow
def test_default_profile_reaches_the_rare_states_of_the_read_barrier(first_seed):
    seeds = range(first_seed, first_seed + SEEDS_MAX)
    selected = (s for s in seeds if set(READ_BARRIER_FAULTS) & set(generate_plan(s).faults))
    run_until_reached(map(simulate, selected), POINTS)


@pytest.mark.slow
def test_default_profile_reaches_reads_inside_membership_changes(first_seed):
    seeds = range(first_seed, first_seed + 3 * SEEDS_MAX)
    selected = (s for s in seeds if "split change" in generate_plan(s).faults)
    points = (
        "leader caught up past a change in a barrier round",
        "replica served a read while its role changed",
        "learner served a read",
    )
    run_until_reached(map(simulate, selected), points)
