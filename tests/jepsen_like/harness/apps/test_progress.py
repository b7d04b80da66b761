"""The progress lines of a long search."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from jepsen_like.harness.apps import progress


@pytest.mark.parametrize(
    ("seconds", "lines"),
    [
        (None, ["3 of 9 seeds passed, about 24 s left", "6 of 9 seeds passed, about 12 s left"]),
        (30, ["3 seeds passed, about 18 s left", "6 seeds passed, about 6 s left"]),
    ],
)
def test_line_is_shown_every_ten_seconds_until_the_end(seconds, lines, monkeypatch):
    clock = iter(range(0, 99, 4))
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    shown = []
    search = progress.Progress("test", 9, seconds, shown.append)
    for passed in range(1, 10):
        search.update(passed)
    assert shown == [f"test: {each}" for each in lines]


TEST = """
import paxos
from jepsen_like.harness import app_test
from jepsen_like.harness.apps import progress

progress.INTERVAL_S = 0

@app_test(machines={}, faults=[], examples=2)
async def test_put(world):
    async with paxos.open_client() as client:
        await client.config.put("key", 1)
"""


@pytest.mark.slow
def test_line_passes_the_capture_of_pytest(tmp_path):
    (tmp_path / "test_put.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-q"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "1 passed" in result.stdout and "test_put: 1 of 2 seeds passed" in result.stderr
