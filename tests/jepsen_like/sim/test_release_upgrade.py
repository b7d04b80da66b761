"""Runs that start on an earlier release, and raise their feature level amid the faults."""

from __future__ import annotations

from itertools import count, islice

import pytest

from jepsen_like.sim.coverage import COVERAGE_POINTS
from jepsen_like.sim.runs.plan import generate_plan
from jepsen_like.sim.simulation import simulate
from paxos.core.config import FEATURE_MIN
from tests.jepsen_like.sim.seeds import run_until_reached


@pytest.mark.slow
def test_upgrades_of_an_earlier_release_reach_every_step_of_the_raise(first_seed):
    wanted = [each.name for each in COVERAGE_POINTS if "earlier_release" in each.example_test]
    seeds = (seed for seed in count(first_seed) if generate_plan(seed).feature < FEATURE_MIN)
    run_until_reached(map(simulate, islice(seeds, 100)), wanted)
