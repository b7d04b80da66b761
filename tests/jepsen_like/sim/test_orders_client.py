"""The simulated orders, with idempotency keys and enqueued tasks."""

import pytest

from jepsen_like.sim.plan import generate_profile_plan
from jepsen_like.sim.simulation import simulate
from tests.jepsen_like.sim.seeds import require_no_violation


@pytest.mark.slow
@pytest.mark.parametrize("has_upgrade", [True, False])
def test_orders_under_faults_violate_no_invariant(has_upgrade, first_seed):
    outcomes = (
        simulate(seed, plan=plan)
        for seed in range(first_seed, first_seed + 100)
        if (plan := generate_profile_plan("outbox", seed)).has_upgrade == has_upgrade
    )
    assert any(outcome.commands >= 200 for outcome in require_no_violation(outcomes))
