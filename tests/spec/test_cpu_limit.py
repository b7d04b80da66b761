"""The prover's limit counts CPU time, so that a busy machine does not fail a proof."""

import pytest

from spec.cpu_limit import Killed, run_python


def test_program_that_fails_returns_its_output(tmp_path):
    program = (
        "import os, sys; print(os.getcwd(), flush=True); sys.exit(sys.argv[1] + sys.stdin.read())"
    )
    assert run_python(program, ["FAIL"], tmp_path, 60) == f"{tmp_path}\nFAIL\n"


@pytest.mark.slow
def test_program_that_waits_for_longer_than_the_limit_finishes(tmp_path):
    """To the limit, a sleep is the same as a wait for a busy core."""
    assert run_python("import time; time.sleep(2); print('OK')", [], tmp_path, 1) == "OK\n"


@pytest.mark.slow
def test_program_that_computes_in_native_code_ends_at_the_limit(tmp_path):
    """Like the solver, this call never returns to the interpreter, where a handler could run."""
    with pytest.raises(Killed, match="1 s of CPU time"):
        run_python("print('a ... FAIL', flush=True); sum(range(10**10))", [], tmp_path, 1)
    assert list(tmp_path.iterdir()) == []


def test_program_that_is_killed_gives_no_verdict(tmp_path):
    with pytest.raises(Killed, match="signal 9"):
        run_python("import os; print('OK', flush=True); os.kill(os.getpid(), 9)", [], tmp_path, 60)
