"""No input makes a parser raise an undeclared exception or use unbounded memory."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.fuzz.targets import TARGETS, run

RUNS = 30_000


@pytest.mark.parametrize("name", TARGETS)
def test_parser_accepts_a_corpus_input_and_raises_only_declared_errors_on_truncation(name) -> None:
    target = TARGETS[name]
    assert any(run(name, seed) for seed in target.seeds)
    for seed in target.seeds:
        for length in range(0, min(len(seed), 400), 7):
            run(name, seed[:length])


@pytest.mark.slow
@pytest.mark.skipif(
    find_spec("atheris") is None, reason="needs atheris: the extra dev has it, on Linux on x86-64"
)
def test_coverage_guided_fuzzing_finds_no_crash(tmp_path) -> None:
    command = [sys.executable, "-m", "tests.fuzz", "--runs", str(RUNS), "--seed", "1"]
    # libFuzzer limits its peak memory, and on Linux a child starts with its parent's peak. Ours
    # exceeds that limit late in a long run, so a shell is the parent.
    shell = ["sh", "-c", '"$@"; exit $?', "sh"]
    done = subprocess.run([*shell, *command], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-5000:]
    assert f"Done {RUNS} runs" in done.stderr
