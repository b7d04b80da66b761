"""Spawning and killing of child processes, for the benchmarks and the tests.

These functions block. In trio, use ``paxos.testing.processes``.
"""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any


def spawn(
    args: Sequence[str | Path], log: Path, *, append: bool = False, **options: Any
) -> subprocess.Popen[Any]:
    """Start a process that has no input, and writes its output and errors to a file.

    Args:
        args: The command line.
        log: The file.
        append: Whether to keep what earlier processes have written to it.
        options: Arguments of ``Popen``, which may replace a stream, as in ``stdout=PIPE``.
    """
    if not append:
        log.write_bytes(b"")
    with log.open("ab") as file:
        streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
        return subprocess.Popen(args, **(streams | options))


def kill(*processes: subprocess.Popen[Any]) -> None:
    """Send SIGKILL to all the processes at once. Then wait for them, and close their pipes."""
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            with suppress(BrokenPipeError):  # buffered input has no reader any more
                pipe.close()


def wait_or_kill(process: subprocess.Popen[Any], timeout_s: float) -> int:
    """Wait for a process, close its pipes, and return its exit status.

    Raises:
        subprocess.TimeoutExpired: It did not exit in time, and was killed.
    """
    try:
        return process.wait(timeout_s)
    finally:
        kill(process)
