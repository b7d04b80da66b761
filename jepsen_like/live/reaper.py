"""A helper process that cleans up after a run that was killed.

A run normally stops its child processes itself, but it cannot after SIGKILL. The reaper reads PIDs
and cleanup commands from a pipe. If the pipe closes without a "bye" message, it kills those
processes and runs the commands. This file runs as a script and imports only the standard library.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any


class Reaper:
    """Starts and controls a reaper process. Exiting the context stops it without cleanup."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, str(Path(__file__).resolve())],
            stdin=subprocess.PIPE,
            # A separate process group keeps Ctrl-C from reaching the reaper.
            process_group=0,
        )

    @property
    def pid(self) -> int:
        """The PID of the reaper process."""
        return self._process.pid

    def register(self, pid: int) -> None:
        """Register a child process that the reaper kills if the harness dies."""
        self._send({"guard": pid})

    def add_cleanup(self, commands: Iterable[Sequence[str]]) -> None:
        """Register commands to run if this process dies. They must be idempotent."""
        self._send({"commands": [list(command) for command in commands]})

    def __enter__(self) -> Reaper:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._send({"bye": True})
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait()

    def _send(self, line: dict[str, Any]) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(line).encode() + b"\n")
        self._process.stdin.flush()


def watch(lines: Iterable[bytes]) -> None:
    """Read messages until EOF, and clean up unless "bye" was received."""
    children: dict[int, str] = {}
    commands: list[list[str]] = []
    for line in lines:
        message = json.loads(line)
        if "guard" in message:
            children[message["guard"]] = process_start_time(message["guard"])
        commands += message.get("commands", [])
        if message.get("bye"):
            return
    for pid, started_at in children.items():
        # Skip a PID that another process has reused.
        if process_start_time(pid) == started_at:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
    for command in commands:
        subprocess.run(command, check=False, capture_output=True)


def process_start_time(pid: int) -> str:
    """Return a process's start time, used to detect PID reuse, or "" if it is unknown."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return ""
    return stat.rpartition(")")[2].split()[19]


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    watch(sys.stdin.buffer)
