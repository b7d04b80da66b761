"""The benchmarks of restarts and web workers, at sizes where their figures mean little."""

import subprocess
import sys

import pytest

from benchmarks.peers import page
from benchmarks.restarts import machines


def run_table(*arguments):
    ended = subprocess.run(
        [sys.executable, "-m", *arguments],
        cwd=page.ROOT,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    rows = [line.strip("| ").split(" | ") for line in ended.stdout.splitlines() if "| " in line]
    return {row[0]: row[1:] for row in rows}


def test_migration_of_the_blog_is_rehearsed_in_the_background():
    generation = machines.migrated()._active.generation
    assert generation.place_migration(2, generation).allows_thread


@pytest.mark.nightly
def test_blog_is_restarted_migrated_and_joined_without_a_lost_change():
    table = run_table("benchmarks.restarts", "--articles=5000")
    for row in ("worst restart, s", "longest wait during a migration, s", "join, s"):
        assert float(table[row][0]) > 0


@pytest.mark.nightly
def test_every_setup_of_web_workers_serves():
    table = run_table("benchmarks.web_workers", "--seconds=0.1", "--rounds=1", "--replicas=1")
    assert [rate != "0" for rate in table["writes, 1 replica"]] == [True] * 3
