"""Life-cycle runs with real processes: one short script in CI, and all pairs at night."""

import json
import subprocess
import sys

import pytest

from jepsen_like.life.events import PAIRED, ROUTINE
from jepsen_like.life.schedule import find_problem
from tests import selection
from tests.golden.release import LATEST

ROTATION = [
    "revoke-access restore replace-host toggle-confirmation purge",
    "upgrade restore deploy delete-version import-sales",
    "fill-site-disk kill-all extend-retention lose-all-disks snapshot",
    "grow kill-leader shrink hold-deployment recover",
    "move-hosts reimage-site restore hand-over",
    "deploy upgrade roll-back move-archive purge wipe-disk",
    "tune disconnect-site restore change-address reboot-sites",
    "delete-class lose-all-disks expire-certificate restore",
]
"""Scripts of about a minute. They are fixed, so that a commit fails only for its own faults."""

NIGHTLY_PARTS = 12


def run_life(directory, seed, *arguments):
    """Require the verdict "yes", and return ``result.json``."""
    command = [sys.executable, "-m", "jepsen_like", "life", *arguments, f"--seed={seed}"]
    command += [f"--release={LATEST.wheel}", f"--out={directory}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.stdout}{done.stderr}\nThe logs are in {directory}"
    assert "life-cycle run" in (directory / "report.html").read_text()
    return json.loads((directory / "result.json").read_text())


def run_script(directory, position):
    script = ROTATION[position].split()
    counts = run_life(directory, position, *script)["counts"]
    assert counts["events"] == len(script)
    assert counts["sales"] >= 4 * len(script)


def test_rotation_has_every_quick_event_in_a_valid_script():
    scripts = [script.split() for script in ROTATION]
    assert set().union(*scripts) == {*PAIRED, *ROUTINE}
    assert not any(map(find_problem, scripts))
    assert len(scripts) <= selection.SHARES


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.long
def test_script_of_this_share_has_no_violation(tmp_path, pytestconfig):
    share = pytestconfig.option.share or selection.share_of_commit()
    run_script(tmp_path, (share - 1) % len(ROTATION))


@pytest.mark.nightly
@pytest.mark.parametrize("position", range(len(ROTATION)))
def test_script_of_every_share_has_no_violation(tmp_path, position):
    run_script(tmp_path, position)


@pytest.mark.nightly
@pytest.mark.parametrize("part", range(1, NIGHTLY_PARTS + 1))
def test_ordered_pairs_have_no_violation(tmp_path, first_seed, part):
    pairs = run_life(tmp_path, first_seed + part, f"--part={part}/{NIGHTLY_PARTS}")["pairs"]
    assert pairs["covered"]
    assert pairs["missing"] == []


@pytest.mark.nightly
@pytest.mark.long
def test_life_that_outlasts_retention_and_certificates_has_no_violation(tmp_path, first_seed):
    (life,) = run_life(tmp_path, first_seed, "--time=20m")["lives"]
    assert "outlive-retention" in life["script"]
