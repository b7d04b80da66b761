"""The simulated orders, with idempotency keys and enqueued tasks."""

import pytest

from jepsen_like.sim.runs.plan import generate_profile_plan
from jepsen_like.sim.simulation import simulate
from tests.jepsen_like.sim.seeds import require_no_violation


@pytest.mark.slow
@pytest.mark.parametrize("has_upgrade", [True, False])
def test_orders_under_faults_violate_no_invariant_through_one_busy_run(has_upgrade, first_seed):
    """Faults can leave a run almost idle, so this searches up to 100 seeds for one busy run."""
    outcomes = (
        simulate(seed, plan=plan)
        for seed in range(first_seed, first_seed + 100)
        if (plan := generate_profile_plan("outbox", seed)).has_upgrade == has_upgrade
    )
    busy_runs = (each for each in require_no_violation(outcomes) if each.commands >= 200)
    assert next(busy_runs, None) is not None, "no run had 200 commands"
