"""The distance benchmark measures every transfer across its link."""

import subprocess
import sys

import pytest

from benchmarks.distance.__main__ import compare_with_targets
from benchmarks.peers import network


def test_targets_compare_with_the_copy_and_with_the_nearby_import():
    far = {"TCP copy, 1 MB": [10.0], "join, 1 MB": [25.0], "import, 5 keys": [4.5]}
    join, imported = compare_with_targets({"0 ms": {"import, 5 keys": [3.0]}, "150 ms": far})
    assert "0.40" in join
    assert "1.5 s longer" in imported


@pytest.mark.slow
def test_short_run_has_every_row_and_none_is_faster_than_the_link(tmp_path):
    if reason := network.unavailable():
        pytest.skip(reason)
    options = ["--round-trips=150", "--megabytes=2", "--keys=100", f"--directory={tmp_path}"]
    command = [sys.executable, "-m", "benchmarks.distance", *options]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert ended.returncode == 0, ended.stderr
    rows = [line[2:-2].split(" | ") for line in ended.stdout.splitlines() if line.startswith("|")]
    assert len([name for name, _ in rows[2:] if "etcd" not in name]) == 12
    for name, seconds in rows[2:]:
        assert float(seconds) >= (0.31 if name.endswith(", 2 MB") else 0.15), name
