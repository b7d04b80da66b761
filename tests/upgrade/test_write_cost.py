"""The cost gate: the bytecodes of an embedded typed write, compared with the latest release's.

Both run on this interpreter with the same dependencies, so there is no figure to update.
"""

import json
import select
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests.golden import release
from tests.selection import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(select, "epoll"), reason="the scheduler needs epoll"),
]

NOISE = 0.001
"""How much two counts of the same code may differ: trio orders equal deadlines by address."""

ALLOWANCES = {"0.10.0": 0.003}
"""Accepted growth over a release. Since 0.10.0, the executor stores its current command."""

SLOWDOWN = """
def _apply_slowly(*arguments, apply=Machine.apply):
    for _ in range(15):
        pass
    return apply(*arguments)

Machine.apply = _apply_slowly
"""


def measure(source, mode):
    """Return the bytecodes per write of the code in a directory, by writes in flight and module."""
    variables = {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0"}
    with tempfile.TemporaryDirectory() as directory:  # short enough for Unix sockets
        output = subprocess.check_output(
            [sys.executable, "-m", "tests.upgrade.write_cost_program", mode],
            cwd=directory,
            env=release.environment(source) | variables,
        )
    report = json.loads(output)
    assert Path(report["source"]).parents[1] == source
    return {int(writers): Counter(modules) for writers, modules in report["costs"].items()}


def describe(writers, before, after):
    grown = ", ".join(f"{module} +{count:.0f}" for module, count in (after - before).most_common(8))
    return (
        f"{writers} in flight: {after.total():.0f} bytecodes per write, against"
        f" {before.total():.0f} in {release.LATEST.version}"
        f" ({after.total() / before.total() - 1:+.2%}). Grown most: {grown or 'nothing'}"
    )


def find_regressions(released, costs, allowance=0):
    return [
        describe(writers, before, costs[writers])
        for writers, before in released.items()
        if costs[writers].total() > before.total() * (1 + NOISE + allowance)
    ]


@pytest.fixture(scope="module", params=["always", "deployments"])
def mode(request):
    """The confirmation of both clusters, whose defaults may differ."""
    return request.param


@pytest.fixture(scope="module")
def released(unpacked, mode):
    return measure(unpacked(release.LATEST), mode)


@pytest.mark.gate
def test_embedded_typed_write_costs_no_more_than_in_the_latest_release(released, mode):
    costs = measure(ROOT, mode)
    for writers, before in released.items():
        print(f"{mode},", describe(writers, before, costs[writers]))
    assert not find_regressions(released, costs, ALLOWANCES.get(release.LATEST.version, 0))


def test_planted_slowdown_fails_the_gate_and_the_other_counts_repeat(released, mode, tmp_path):
    source = release.LATEST.unpack(tmp_path)
    with (source / "statemachines" / "typed" / "machine.py").open("a") as file:
        file.write(SLOWDOWN)
    costs = measure(source, mode)
    assert len(find_regressions(released, costs)) == len(released) == 2
    for writers, before in released.items():
        changes = (costs[writers] - before) + (before - costs[writers])
        del changes["statemachines.typed.machine"]
        assert changes.total() < before.total() * NOISE
