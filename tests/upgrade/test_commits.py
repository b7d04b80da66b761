"""Typed commands store, return and checksum exactly the bytes that earlier releases do."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.golden import release
from tests.selection import ROOT


def run(library, program, *arguments):
    output = subprocess.check_output(
        [sys.executable, "-m", f"tests.upgrade.{program}", *map(str, arguments)],
        env=release.environment(library) | {"PYTHONPATH": f"{library}{os.pathsep}{ROOT}"},
        cwd=library,
        text=True,
    )
    path, *lines = output.splitlines()
    assert Path(path).is_relative_to(library)
    return lines


def compare(library, *command):
    """Assert that a program prints the same with a release as with this tree, and return that."""
    old, new = run(library, *command), run(ROOT, *command)
    for expected, actual in zip(old, new, strict=True):
        assert actual == expected
    return new


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(20, marks=[pytest.mark.slow, pytest.mark.gate]),
        pytest.param(800, marks=pytest.mark.nightly),
    ],
)
def test_random_programs_and_tpcc_at_level_10_match_the_release(unpacked, seeds):
    assert len(compare(unpacked(release.V0_9), "commit_program", seeds)) > seeds


@pytest.mark.parametrize(
    "programs",
    [
        pytest.param(300, marks=[pytest.mark.slow, pytest.mark.gate]),
        pytest.param(12_000, marks=pytest.mark.nightly),
    ],
)
def test_changes_of_records_and_migrations_match_the_release_at_each_level(unpacked, programs):
    lines = compare(unpacked(release.V0_10), "record_program", programs, 8, 9, 10, 11)
    assert len(lines) == 4 * programs
    assert len(lines) / 20 < sum("Error(" in line for line in lines) < len(lines) / 2


@pytest.mark.slow
@pytest.mark.gate
def test_loads_and_lookups_overflow_the_stack_at_the_depth_of_the_release(unpacked):
    assert compare(unpacked(release.V0_10), "depth_program", 9, 10, 11)


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(60, marks=[pytest.mark.slow, pytest.mark.gate]),
        pytest.param(2000, marks=pytest.mark.nightly),
    ],
)
def test_each_level_and_each_raise_match_the_release(unpacked, seeds):
    lines = compare(unpacked(release.V1_1), "level_program", seeds, 12)
    assert {int(line.split()[0]) for line in lines} == {5, 7, 8, 9, 10, 11, 12}
