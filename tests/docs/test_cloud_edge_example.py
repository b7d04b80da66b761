"""``examples/cloud_edge`` tells its whole story, cleans up after itself, and stays short."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.examples import TIMEOUT_S
from tests.docs.pages import ROOT

EXAMPLE = ROOT / "examples" / "cloud_edge"

RESULTS = [
    "acme's cats.onnx: ready (compiling cats.onnx)",
    "acme's dogs.zip: failed (compiling dogs.zip; [attempt 1 failed: not an ONNX file])",
    "zeta's cars.onnx: ready (compiling cars.onnx)",
    "after the canary, the store runs: v2",
    *["acme at the ship: served by v1"] * 3,
    "the ship runs: v2",
    "the store blocks: {'acme'}",
    "acme at the store: refused",
    "zeta at the store: served by v2",
    "stopped at 1 of 2 sites: bad health at store",
    "the store runs: v2",
    "usage: [('acme', 'ship', 3), ('zeta', 'store', 1)]",
]


@pytest.fixture
def demo(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """The running demo, whose home, working and temporary directories are ``tmp_path``."""
    places = dict.fromkeys(["TMPDIR", "HOME", "XDG_STATE_HOME"], str(tmp_path))
    with subprocess.Popen(
        [sys.executable, "-u", "-W", "error", str(EXAMPLE / "demo.py")],
        cwd=tmp_path,
        env=os.environ | places | {"PAXOS_ARCHIVE": str(tmp_path / "another-cluster")},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        yield process
        process.kill()


def test_example_has_fewer_than_300_lines() -> None:
    sizes = [len(path.read_bytes().splitlines()) for path in EXAMPLE.rglob("*.py")]
    assert 0 < sum(sizes) < 300


@pytest.mark.slow
def test_demo_prints_its_results(demo: subprocess.Popen[str], tmp_path: Path) -> None:
    output, errors = demo.communicate(timeout=TIMEOUT_S)
    assert demo.returncode == 0, output + errors
    assert [line.strip() for line in output.splitlines() if line.startswith(" ")] == RESULTS
    assert "Traceback" not in errors
    assert [*tmp_path.iterdir()] == []


@pytest.mark.slow
def test_demo_cleans_up_after_ctrl_c(demo: subprocess.Popen[str], tmp_path: Path) -> None:
    assert demo.stdout is not None
    assert any("goes offline" in line for line in demo.stdout)
    assert [*tmp_path.iterdir()] != []
    demo.send_signal(signal.SIGINT)
    _, errors = demo.communicate(timeout=TIMEOUT_S)
    assert demo.returncode == 130, errors
    assert "Traceback" not in errors
    assert [*tmp_path.iterdir()] == []
