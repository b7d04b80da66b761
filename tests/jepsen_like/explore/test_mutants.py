"""The model checker finds the mutants of consensus and of the read path that fit small bounds.

The others need more: snapshots and compaction (A10, G20), a corrupt or full disk (A14, F7), ACLs
(R3), promises in parts (B26), two membership changes (G18), a progress check (H4), or 3 voters and
2 ballots together with 2 slots and a crash (C3) or with a membership change and reads (E23, E27 to
E29).
"""

import subprocess
import sys

import pytest

from tests.mutation.patches import ROOT, patched_copy, read_patches

ONE_BALLOT = "--voters 2 --proposers 1 --ballots 1"
THREE_READERS = "--proposers 1 --ballots 1 --reads"
ONE_CHANGE = "--voters 1 --proposers 1 --ballots 1 --slots 3 --change-to 2"

FOUND = {
    "A1": ("--voters 2 --quorums 1 2", 2),
    "A3": (f"{ONE_BALLOT} --crashes 1", 7),
    "A4": (f"{ONE_BALLOT} --crashes 1", 7),
    "A5": (f"{ONE_BALLOT} --crashes 1", 2),
    "A7": ("--voters 1", 10),
    "B1": ("--voters 1", 4),
    "B5": (ONE_BALLOT, 8),
    "B6": (f"{ONE_BALLOT} --crashes 1", 8),
    "B7": ("--voters 1 --slots 2", 0),
    "B10": (f"{ONE_BALLOT} --crashes 1", 7),
    "B12": ("--voters 1 --slots 2", 5),
    "B15": (f"{ONE_BALLOT} --slots 3", 8),
    "B16": ("--voters 1 --proposers 1 --crashes 1", 2),
    "B17": ("--quorums 1 2", 8),
    "B19": (ONE_BALLOT, 3),
    "B24": ("--voters 1 --proposers 1", 4),
    "B25": (f"{ONE_BALLOT} --crashes 1 --reads", 8),
    "C1": (f"{ONE_BALLOT} --slots 2", 5),
    "C2": ("", 1),
    "C10": (ONE_BALLOT, 8),
    "E2": ("--voters 1 --reads", 11),
    "E3": (THREE_READERS, 11),
    "E20": (THREE_READERS, 11),
    "E22": (f"{ONE_BALLOT} --reads", 11),
    "E24": (THREE_READERS, 11),
    "E25": (THREE_READERS, 11),
    "E26": (THREE_READERS, 11),
    "G5": (ONE_CHANGE, 8),
    "G15": (ONE_CHANGE, 8),
}
"""For each mutant, the options that find it and the invariant that it violates."""


@pytest.mark.slow
@pytest.mark.parametrize("name", FOUND)
def test_model_checker_detects_each_mutant(name):
    options, invariant = FOUND[name]
    (patch,) = read_patches(ROOT / "tests" / "mutants", [name])
    with patched_copy(patch) as tree:
        command = [sys.executable, "-m", "jepsen_like", "explore", *options.split()]
        done = subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    assert f"no: violation of I{invariant} " in done.stdout
