"""Task subprocesses: results, exit statuses, limits and cleanup."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
import trio

from paxos.cli.worker import program
from paxos.cli.worker.program import ProgramFailed, ProgramLimits, ProgramMissing, run_program
from tests.cli.replicas import find_processes
from tests.waiting import until, wait_until


def run(command: Sequence[str], payload: bytes = b"", limits: ProgramLimits | None = None) -> bytes:
    async def act() -> bytes:
        return await run_program(command, payload, limits or ProgramLimits(), dict(os.environ))

    return trio.run(act)


def python(text: str) -> list[str]:
    return [sys.executable, "-c", text]


def failure(
    command: Sequence[str], payload: bytes = b"", limits: ProgramLimits | None = None
) -> ProgramFailed:
    with pytest.raises(ProgramFailed) as failed:
        run(command, payload, limits)
    return failed.value


def test_successful_program_returns_its_stdout() -> None:
    assert run(["cat"], b"\xff\x00 any bytes") == b"\xff\x00 any bytes"
    assert run(["true"]) == b""


def test_program_that_ignores_stdin_succeeds() -> None:
    assert run(["echo", "done"], b"x" * 10_000_000) == b"done\n"


def test_payload_larger_than_the_pipe_buffer_is_delivered_fully() -> None:
    assert run(["wc", "-c"], b"x" * 3_000_000).strip() == b"3000000"


def test_program_sees_only_the_given_environment() -> None:
    async def act() -> bytes:
        return await run_program(["/usr/bin/env"], b"", ProgramLimits(), {"PAXOS_TASK_ID": "t-1"})

    assert trio.run(act) == b"PAXOS_TASK_ID=t-1\n"


@pytest.mark.parametrize(("status", "again"), [(1, True), (64, True), (65, False), (255, True)])
def test_nonzero_exit_is_retryable_except_for_status_65(status: int, again: bool) -> None:
    program = f"import sys; print('first', file=sys.stderr); sys.exit({status})"
    failed = failure(python(program))
    assert str(failed) == f"exit status {status}: first"
    assert failed.retryable is again


def test_program_that_is_killed_fails_with_the_name_of_the_signal() -> None:
    failed = failure(python("import os, signal; os.kill(os.getpid(), signal.SIGSEGV)"))
    assert str(failed) == "the program was killed by SIGSEGV"
    assert failed.retryable


def test_failure_message_has_only_the_last_stderr_line() -> None:
    text = (
        "import sys; sys.stderr.write('x' * 100_000 + '\\nbad \\x1b[31m input\\n\\n'); sys.exit(2)"
    )
    assert str(failure(python(text))) == "exit status 2: bad  [31m input"
    endless = "import sys; sys.stderr.write('x' * 100_000); sys.exit(2)"
    assert len(str(failure(python(endless)))) < 4200


def test_missing_executable_raises_program_missing(tmp_path: Path) -> None:
    with pytest.raises(ProgramMissing, match="/no/such/program cannot be started: No such file"):
        run(["/no/such/program"])
    script = tmp_path / "detect"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    with pytest.raises(ProgramMissing, match="detect cannot be started: No such file"):
        run([str(script)])


def test_timed_out_program_is_killed_with_its_children(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(program, "KILL_GRACE_S", 0.2)
    mark = str(tmp_path)
    script = f"trap '' TERM; sh -c 'while :; do sleep 1; done; : {mark}' & wait; wait # {mark}"
    failed = failure(["sh", "-c", script], limits=ProgramLimits(seconds=0.3))
    assert str(failed) == "the program was ended after 0.3 s"
    assert failed.retryable
    wait_until(lambda: find_processes(mark) == [], "its processes are gone")


def test_timed_out_program_can_clean_up_on_sigterm(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    script = f"trap 'echo tidy > {kept}; exit 0' TERM; sleep 60 & wait"
    failed = failure(["sh", "-c", script], limits=ProgramLimits(seconds=0.5))
    assert "ended after 0.5 s" in str(failed)
    assert kept.read_text() == "tidy\n"


def test_exceeding_the_output_limit_is_a_permanent_failure() -> None:
    failed = failure(["yes"], limits=ProgramLimits(output_bytes_max=1000))
    assert str(failed) == "the program wrote more than 1000 bytes to standard output"
    assert not failed.retryable
    exactly = ["sh", "-c", "head -c $0 /dev/zero; sleep 0.2", "1000"]
    assert run(exactly, limits=ProgramLimits(output_bytes_max=1000)) == bytes(1000)
    assert not failure([*exactly[:3], "1001"], b"", ProgramLimits(9.0, 1000)).retryable


def test_lingering_child_does_not_delay_the_result_and_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The child holds the pipes open, so waiting for EOF would take this long.
    monkeypatch.setattr(program, "DRAIN_TIMEOUT_S", 600.0)
    mark = str(tmp_path)
    script = f"sh -c 'while :; do sleep 1; done; : {mark}' & echo done"
    assert run(["sh", "-c", script], limits=ProgramLimits(seconds=590.0)) == b"done\n"
    wait_until(lambda: find_processes(mark) == [], "its child is gone")


def test_cancellation_kills_the_program(tmp_path: Path) -> None:
    mark = str(tmp_path)

    async def act() -> None:
        async with trio.open_nursery() as nursery:
            command = ["sh", "-c", f"echo $$ > {mark}/pid; sleep 60; : {mark}"]
            nursery.start_soon(run_program, command, b"", ProgramLimits(), dict(os.environ))
            await until((tmp_path / "pid").exists, "the program has started")
            nursery.cancel_scope.cancel()

    trio.run(act)
    assert find_processes(mark) == []


ADOPTS_ORPHANS = """
import ctypes, os, trio
from paxos.cli.worker.program import ProgramLimits, run_program

PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
command = ["sh", "-c", "(sleep 60 & sleep 61 &) ; echo done"]
print(trio.run(run_program, command, b"", ProgramLimits(), dict(os.environ)))
try:
    print(os.waitpid(-1, os.WNOHANG))
except ChildProcessError:
    print("no children")
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
def test_worker_running_as_pid_1_reaps_orphans() -> None:
    done = subprocess.run(python(ADOPTS_ORPHANS), capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == [r"b'done\n'", "no children"]
