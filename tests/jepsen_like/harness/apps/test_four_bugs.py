"""Four common bugs in client code are found by default, and replay in other processes."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAMS = Path(__file__).with_name("programs")
BUGS = (
    "retry_without_a_key",
    "check_then_act",
    "decision_from_a_stale_read",
    "lock_without_its_fencing_token",
)


def run_pytest(*arguments, **variables):
    options = ["-q", "-c", os.devnull, "--rootdir", ".", "-p", "no:cacheprovider"]
    options += ["-o", "python_functions=find_*"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    environment = os.environ | variables
    return subprocess.run(command, cwd=PROGRAMS, env=environment, capture_output=True, text=True)


def read_report(output):
    return re.search(r"^find_\w+ fails: .*?Replay it:\n  pytest ([^\n]+)", output, re.S | re.M)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@pytest.mark.parametrize("bug", BUGS)
def test_bug_is_found_and_replays_with_any_hash_seed(bug, backend):
    found = run_pytest(f"four_bugs.py::find_{bug}", "--paxos-seed=1", BANK_BACKEND=backend)
    report = read_report(found.stdout)
    assert report and " fails: AssertionError" in report[0], found.stdout
    assert "differs" not in found.stdout
    for hash_seed in "123":
        replay = run_pytest(*shlex.split(report[1]), BANK_BACKEND=backend, PYTHONHASHSEED=hash_seed)
        assert read_report(replay.stdout)[0] == report[0]
        assert "differs" not in replay.stdout


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(10, marks=pytest.mark.slow), pytest.param(1000, marks=pytest.mark.nightly)],
)
def test_corrected_programs_pass(seeds, backend):
    result = run_pytest(
        "four_bugs.py", f"--paxos-budget={seeds}", BANK_BACKEND=backend, BANK_FIXED="1"
    )
    assert "4 passed in" in result.stdout, result.stdout
