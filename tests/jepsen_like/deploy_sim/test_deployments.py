"""The deployment simulator. Its mutants are ``tests/mutants/q*.toml``."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.deploy_sim.simulation import simulate


@pytest.mark.slow
def test_same_seed_gives_the_same_trace():
    for seed in range(5):
        first, second = [], []
        assert simulate(seed, first.append) == simulate(seed, second.append)
        assert first == second


@pytest.mark.nightly
def test_seed_sweep_reaches_full_coverage_without_a_violation(first_seed):
    seeds = f"{first_seed}:{first_seed + 2000}"
    arguments = ["--profile", "deployments", "--jobs", "1", "--seeds", seeds]
    done = CliRunner().invoke(simulate_command, arguments, standalone_mode=False)
    assert done.return_value == 0, done.output
