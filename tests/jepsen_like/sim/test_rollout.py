"""The profile "versions": deployments and rollbacks of a typed state machine, under faults."""

from __future__ import annotations

import pytest

from jepsen_like.sim.coverage import COVERAGE_POINTS
from jepsen_like.sim.plan import generate_profile_plan
from jepsen_like.sim.simulation import simulate

SEEDS = (234, 237, 324, 3744, 3761, 3763, 3768, 3772, 3782, 3897, 3972, 4912)


def rollouts(seeds):
    for seed in seeds:
        outcome = simulate(seed, plan=generate_profile_plan("versions", seed))
        assert outcome.number is None, f"seed {seed}: I{outcome.number}: {outcome.text}"
        yield outcome


@pytest.mark.slow
def test_rollouts_reach_every_version_change_coverage_point(request):
    wanted = {mark.name for mark in COVERAGE_POINTS if mark.example_test == request.node.name}
    reached = {name for each in rollouts(SEEDS) for name, count in each.coverage.items() if count}
    assert len(wanted) == 11
    assert wanted <= reached


@pytest.mark.slow
def test_rollouts_violate_no_invariant():
    assert sum(outcome.commands for outcome in rollouts(range(100, 130))) > 5000
