"""Typed commands store, return and checksum exactly the bytes that release 0.9.0 does."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.golden import release
from tests.selection import ROOT


def run(library, seeds):
    output = subprocess.check_output(
        [sys.executable, "-m", "tests.upgrade.commit_program", str(seeds)],
        env=release.environment(library) | {"PYTHONPATH": f"{library}{os.pathsep}{ROOT}"},
        cwd=library,
        text=True,
    )
    path, *lines = output.splitlines()
    assert Path(path).is_relative_to(library)
    return lines


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(20, marks=[pytest.mark.slow, pytest.mark.gate]),
        pytest.param(800, marks=pytest.mark.nightly),
    ],
)
def test_random_programs_and_tpcc_at_level_10_match_the_release(unpacked, seeds):
    old, new = run(unpacked(release.V0_9), seeds), run(ROOT, seeds)
    assert len(old) > seeds
    for expected, actual in zip(old, new, strict=True):
        assert actual == expected
