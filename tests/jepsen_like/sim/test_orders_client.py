"""The simulated orders, with idempotency keys and enqueued tasks."""

import pytest

from jepsen_like.sim.plan import generate_profile_plan
from jepsen_like.sim.simulation import simulate


@pytest.mark.costly
@pytest.mark.parametrize(("seed", "has_upgrade"), [(0, True), (1, False)])
def test_orders_under_faults_violate_no_invariant(seed, has_upgrade):
    plan = generate_profile_plan("outbox", seed)
    assert plan.has_upgrade == has_upgrade
    outcome = simulate(seed, plan=plan)
    assert outcome.number is None, outcome.text
    assert outcome.commands >= 200
