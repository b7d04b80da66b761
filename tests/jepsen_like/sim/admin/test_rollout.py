"""The profile "versions": deployments and rollbacks of a typed state machine, under faults."""

from __future__ import annotations

import pytest

from jepsen_like.sim.coverage import COVERAGE_POINTS
from tests.jepsen_like.sim.seeds import profile_runs, require_no_violation, run_until_reached


@pytest.mark.nightly
@pytest.mark.long
def test_rollouts_reach_every_version_change_coverage_point(request, first_seed):
    wanted = {mark.name for mark in COVERAGE_POINTS if mark.example_test == request.node.name}
    assert len(wanted) == 11
    run_until_reached(profile_runs("versions", first_seed, 10_000), wanted)


@pytest.mark.slow
def test_rollouts_complete_commands(first_seed):
    outcomes = require_no_violation(profile_runs("versions", first_seed, 30))
    assert any(outcome.commands >= 200 for outcome in outcomes)
