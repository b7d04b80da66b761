"""Execution of one program for one task, with time and output limits.

The payload goes to standard input, and the result comes from standard output. A program that
exceeds a limit or is cancelled is terminated together with its child processes.

Arguments would expose payloads in process listings, and have a length limit. A long-lived program
would save the startup cost, but would need a protocol, and one task's leaks would affect the next.
"""

from __future__ import annotations

import math
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import trio

from paxos.cli.supervised import StartFailed, SupervisedProcess, open_supervised_process
from statemachines.worker.logs import MESSAGE_BYTES_MAX

NO_RETRY_EXIT_STATUS = os.EX_DATAERR
"""Exit status 65 (EX_DATAERR in <sysexits.h>): the payload is invalid, so a retry is useless."""

KILL_GRACE_S = 2.0
"""Time from SIGTERM to SIGKILL. It is short because a terminated program's result is discarded."""

DRAIN_TIMEOUT_S = 1.0
"""How long to keep reading after the program exits, since a child may hold its pipes open."""

STDERR_TAIL_BYTES = 4096
"""Number of trailing bytes of standard error kept for the failure reason."""

_CHUNK_BYTES = 64 * 1024


class ProgramMissing(Exception):
    """The program cannot be started on this machine, regardless of the task."""


class ProgramFailed(Exception):
    """The program did not produce a result.

    Attributes:
        retryable: Whether a retry might succeed.
    """

    def __init__(self, reason: str, retryable: bool) -> None:
        super().__init__(reason)
        self.retryable = retryable


@dataclass(frozen=True, slots=True)
class ProgramLimits:
    """Resource limits for a program.

    Attributes:
        seconds: Maximum wall-clock time; infinite for no limit.
        output_bytes_max: Maximum size of standard output, which is the task's result.
    """

    seconds: float = math.inf
    output_bytes_max: int = 64 * 1024


async def run_program(
    command: Sequence[str],
    payload: bytes,
    limits: ProgramLimits,
    environment: Mapping[str, str],
    suspend_limit_s: float = math.inf,
    log: Callable[[str], None] = lambda _line: None,
) -> bytes:
    """Run a program to completion and return its standard output.

    On cancellation, the program and all its children are terminated first.

    Args:
        command: The program and its arguments. No shell is used.
        payload: Data for standard input. The program does not have to read it.
        limits: The time and output limits.
        environment: The program's complete environment.
        suspend_limit_s: How long the program may keep running while this process is suspended. If
            this process dies, the program is killed immediately.
        log: Called with each line of standard error. If the program fails, standard output follows,
            because it does not become a result.

    Raises:
        ProgramMissing: The program could not be started.
        ProgramFailed: The program exited with a nonzero status or exceeded a limit.
    """
    try:
        async with open_supervised_process(
            command, environment, seconds_left=lambda: suspend_limit_s, use_pipes=True
        ) as program:
            execution = _ProgramExecution(program, limits.output_bytes_max, log)
            try:
                with trio.move_on_after(limits.seconds):
                    await execution.communicate(payload)
            finally:
                await execution.terminate()
    except StartFailed as error:
        raise ProgramMissing(str(error)) from error
    try:
        return execution.result(limits.seconds)
    except ProgramFailed:
        execution.log_output()
        raise


class _ProgramExecution:
    """A running program, with its output so far and its exit status."""

    def __init__(
        self, program: SupervisedProcess, output_bytes_max: int, log: Callable[[str], None]
    ) -> None:
        self._log = log
        self._program = program
        self._process = program.process  # has the program's pipes
        self._output_bytes_max = output_bytes_max
        self._output = bytearray()
        self._stderr_tail = bytearray()
        self._status: int | None = None  # set only if the program exits on its own

    async def communicate(self, payload: bytes) -> None:
        """Write the payload and read the output until the program exits or exceeds the limit."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_stdin, payload)
            nursery.start_soon(self._read_output, nursery.cancel_scope)
            nursery.start_soon(self._read_stderr)
            self._status = await self._program.wait()
            nursery.cancel_scope.deadline = trio.current_time() + DRAIN_TIMEOUT_S

    async def _write_stdin(self, payload: bytes) -> None:
        assert self._process.stdin is not None
        async with self._process.stdin as pipe:
            try:
                await pipe.send_all(payload)
            except trio.BrokenResourceError:
                pass  # the program does not have to read its input

    async def _read_output(self, cancel_scope: trio.CancelScope) -> None:
        assert self._process.stdout is not None
        while chunk := await self._process.stdout.receive_some(_CHUNK_BYTES):
            self._output += chunk
            if len(self._output) > self._output_bytes_max:
                cancel_scope.cancel()

    async def _read_stderr(self) -> None:
        assert self._process.stderr is not None
        unfinished = b""
        try:
            while chunk := await self._process.stderr.receive_some(_CHUNK_BYTES):
                self._stderr_tail += chunk
                del self._stderr_tail[:-STDERR_TAIL_BYTES]
                lines, newline, unfinished = (unfinished + chunk).rpartition(b"\n")
                self._log_lines(lines + newline)
                if len(unfinished) > MESSAGE_BYTES_MAX:
                    self._log_lines(unfinished)
                    unfinished = b""
        finally:
            self._log_lines(unfinished)

    def log_output(self) -> None:
        """Log the standard output so far."""
        self._log_lines(bytes(self._output))

    def _log_lines(self, data: bytes) -> None:
        for line in data.splitlines():
            self._log(line.decode(errors="replace"))

    async def terminate(self) -> None:
        """Send SIGTERM and wait up to KILL_GRACE_S. The watchdog then kills what remains."""
        if self._status is None:
            with trio.move_on_after(KILL_GRACE_S, shield=True):
                await self._program.send_signal(signal.SIGTERM)
                await self._program.wait()

    def result(self, seconds: float) -> bytes:
        """Return the output of a successful program.

        Raises:
            ProgramFailed: The program failed.
        """
        if len(self._output) > self._output_bytes_max:
            raise ProgramFailed(
                f"the program wrote more than {self._output_bytes_max} bytes to standard output",
                False,
            )
        if self._program.expired and self._status != 0:
            raise ProgramFailed("the program was killed because the worker was suspended", True)
        if self._status is None:
            raise ProgramFailed(
                f"the program was ended after {seconds:g} s{self._stderr_suffix()}", True
            )
        if self._status < 0:
            name = signal.Signals(-self._status).name
            raise ProgramFailed(f"the program was killed by {name}{self._stderr_suffix()}", True)
        if self._status != 0:
            retryable = self._status != NO_RETRY_EXIT_STATUS
            raise ProgramFailed(f"exit status {self._status}{self._stderr_suffix()}", retryable)
        return bytes(self._output)

    def _stderr_suffix(self) -> str:
        lines = self._stderr_tail.decode("utf-8", "replace").split("\n")
        last = next((line.strip() for line in reversed(lines) if line.strip()), "")
        text = "".join(character if character.isprintable() else " " for character in last)
        return f": {text}" if text else ""
