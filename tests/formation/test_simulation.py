"""The formation simulator. Its mutants are ``tests/mutants/p*.toml``."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.formation_sim.simulation import simulate


@pytest.mark.slow
def test_same_seed_gives_the_same_trace() -> None:
    for seed in range(5):
        first: list[str] = []
        second: list[str] = []
        assert simulate(seed, first.append) == simulate(seed, second.append)
        assert first == second


@pytest.mark.nightly
def test_seed_sweep_reaches_full_coverage_without_a_violation(first_seed: int) -> None:
    seeds = f"{first_seed}:{first_seed + 3000}"
    arguments = ["--profile", "formation", "--jobs", "1", "--seeds", seeds]
    done = CliRunner().invoke(simulate_command, arguments, standalone_mode=False)
    assert done.return_value == 0, done.output


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3049, id="a listed peer that is no member is in the cluster to keep"),
        pytest.param(4095, id="a voter's log comes back while its successor runs"),
        pytest.param(950538748, id="a node is replaced while it moves"),
        pytest.param(950538921, id="the disk of a replaced node comes back at a new URL"),
        pytest.param(950539221, id="three strays join a cluster of one"),
        pytest.param(950540056, id="a copy brings a misplaced log home"),
    ],
)
def test_printed_advice_heals_a_rare_state(seed: int) -> None:
    arguments = ["--profile", "formation", "--jobs", "1", "--seeds", f"{seed}:{seed + 1}"]
    done = CliRunner().invoke(simulate_command, arguments, standalone_mode=False)
    assert done.return_value == 0, done.output
