"""A command can store the name of a class of ours, so moving its module must not change that."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.golden import release
from tests.selection import ROOT


def run(library):
    output = subprocess.check_output(
        [sys.executable, Path(__file__).with_name("class_names_program.py")],
        env=release.environment(library),
        text=True,
    )
    path, *lines = output.splitlines()
    assert Path(path).is_relative_to(library)
    return lines


@pytest.mark.slow
@pytest.mark.gate
def test_class_names_and_pickles_of_a_state_match_the_release(unpacked):
    released = run(unpacked(release.V0_9))
    assert "statemachines.typed.table.Table" in released[0]
    assert run(ROOT) == released
