"""The cost gate: the bytecodes of embedded typed requests, compared with the latest release's.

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

SLOWDOWN = """
def _apply_slowly(*arguments, apply=Machine.apply):
    for _ in range(100 if b"Insert" in arguments[1] else 15):
        pass
    return apply(*arguments)

def _query_slowly(*arguments, query=Machine.query):
    for _ in range(100):
        pass
    return query(*arguments)

Machine.apply, Machine.query = _apply_slowly, _query_slowly
"""


def measure(source, mode):
    """Return the bytecodes per request of the code in a directory, by load and module."""
    variables = {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0"}
    with tempfile.TemporaryDirectory() as directory:  # short enough for Unix sockets
        output = subprocess.check_output(
            [sys.executable, "-m", "tests.upgrade.cost_program", *mode.split()],
            cwd=directory,
            env=release.environment(source) | variables,
        )
    report = json.loads(output)
    assert Path(report["source"]).parents[1] == source
    return {load: Counter(modules) for load, modules in report["costs"].items()}


def describe(load, before, after):
    grown = ", ".join(f"{module} +{count:.0f}" for module, count in (after - before).most_common(8))
    return (
        f"{load}: {after.total():.0f} bytecodes per request, against"
        f" {before.total():.0f} in {release.LATEST.version}"
        f" ({after.total() / before.total() - 1:+.2%}). Grown most: {grown or 'nothing'}"
    )


def find_regressions(released, costs):
    return [
        describe(load, before, costs[load])
        for load, before in released.items()
        if costs[load].total() > before.total() * (1 + NOISE)
    ]


@pytest.fixture(scope="module", params=["always orders", "deployments orders", "always catalog"])
def mode(request):
    """The confirmation of both clusters, whose defaults may differ, and their machine."""
    return request.param


@pytest.fixture(scope="module")
def released(unpacked, mode):
    return measure(unpacked(release.LATEST), mode)


@pytest.mark.gate
def test_embedded_typed_requests_cost_no_more_than_in_the_latest_release(released, mode):
    costs = measure(ROOT, mode)
    for load, before in released.items():
        print(f"{mode},", describe(load, before, costs[load]))
    assert not find_regressions(released, costs)


def test_planted_slowdown_fails_the_gate_and_the_other_counts_repeat(released, mode, tmp_path):
    source = release.LATEST.unpack(tmp_path)
    with (source / "statemachines" / "typed" / "machine.py").open("a") as file:
        file.write(SLOWDOWN)
    costs = measure(source, mode)
    assert len(find_regressions(released, costs)) == len(released) == (2 if "orders" in mode else 6)
    for load, before in released.items():
        changes = (costs[load] - before) + (before - costs[load])
        del changes["statemachines.typed.machine"]
        assert changes.total() < before.total() * NOISE
