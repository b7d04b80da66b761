"""The simulator of whole nodes. Its mutants are ``tests/mutants/n*.toml``."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace

import pytest
import structlog
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.node_sim import hosts
from jepsen_like.node_sim.nodes import context, nemesis, plan
from jepsen_like.node_sim.nodes.simulation import simulate

PRINT_TRACES = """
import sys
from jepsen_like.node_sim.nodes.simulation import simulate
for seed in sys.argv[1:]:
    simulate(int(seed), lambda line: print(seed, line))
assert "jepsen_like.harness.apps" not in sys.modules
"""


def run_profile(seeds: str):
    arguments = ["--profile", "nodes", "--jobs", "1", "--seeds", seeds]
    return CliRunner().invoke(simulate_command, arguments, standalone_mode=False)


@pytest.mark.slow
def test_same_seed_gives_the_same_trace_with_any_hash_seed_and_after_any_other_seed():
    def trace(hash_seed: str, seeds: list[int]) -> list[str]:
        lines = subprocess.run(
            [sys.executable, "-c", PRINT_TRACES, *map(str, seeds)],
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.splitlines()
        return sorted(lines, key=lambda line: int(line.split()[0]))

    seeds = list(range(8))
    first = trace("1", seeds)
    assert sum(" digest " in line for line in first) == len(seeds)
    assert first == trace("2", seeds[::-1])


@pytest.mark.slow
def test_run_prints_nothing_and_restores_the_log_configuration(capfd):
    before = structlog.is_configured(), structlog.get_config()
    assert simulate(0).hits["ready"]
    assert (structlog.is_configured(), structlog.get_config()) == before
    assert capfd.readouterr() == ("", "")


@pytest.mark.slow
def test_seeds_that_reach_too_little_are_unknown():
    done = run_profile("0:2")  # each has at most one of the six membership changes
    assert done.return_value == 2
    assert "never reached: membership" in done.output
    assert done.output.splitlines()[-1].startswith("unknown")


@pytest.mark.slow
def test_node_that_crashes_on_a_filled_disk_may_refuse_to_start_until_there_is_space(monkeypatch):
    usual = replace(plan.generate_plan(0), change="none", disk_fault="lasting full disk")
    fill_disk = hosts.Host.fill_disk

    def fill_disk_and_crash(host, free_bytes):
        fill_disk(host, free_bytes)
        host.crash("kill", 0.05)

    async def inject_no_faults(_):
        pass

    monkeypatch.setattr(context, "generate_plan", lambda _: usual)
    monkeypatch.setattr(nemesis.Nemesis, "run", inject_no_faults)
    monkeypatch.setattr(hosts.Host, "fill_disk", fill_disk_and_crash)
    outcome = simulate(0)
    assert not outcome.name, outcome
    assert outcome.hits["stopped by StorageFull"]


@pytest.mark.nightly
def test_seed_sweep_reaches_full_coverage_without_a_violation(first_seed):
    done = run_profile(f"{first_seed}:{first_seed + 2000}")
    assert done.return_value == 0, done.output
