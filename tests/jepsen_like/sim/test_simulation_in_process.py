"""In-process simulations, so that code coverage includes the parts of the core that they run."""

from __future__ import annotations

import pytest

from jepsen_like.sim.simulation import simulate


@pytest.mark.parametrize("seed", [1, 4])
def test_simulated_cluster_runs_without_invariant_violations(seed: int) -> None:
    outcome = simulate(seed)
    assert (outcome.number, outcome.text) == (None, "")
    assert outcome.commands > 0
