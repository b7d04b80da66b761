"""Manages the child processes, ports and temporary directories of a run.

Only processes started through a ``Children`` are ever signaled.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from benchmarks.support.processes import kill, spawn
from paxos.testing.processes import free_base_port

HOST = "127.0.0.1"
START_TIMEOUT_S = 60.0
T = TypeVar("T")


class ClusterFailed(Exception):
    """A system or its load failed. The message includes its last output."""


class ClusterTimedOut(ClusterFailed):
    """The processes are running, but did not reach the expected state in time."""


class Children:
    """The processes of one cluster, and the directory they work in."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._running: list[subprocess.Popen[str]] = []

    @property
    def pids(self) -> list[int]:
        """The IDs of the running processes, in the order in which they were started."""
        return [process.pid for process in self._running]

    def serve(
        self, name: str, command: Sequence[str], user: str | None = None
    ) -> subprocess.Popen[str]:
        """Start a server, with its output in ``NAME.log``. Only root can pass ``user``."""
        process = spawn(
            command,
            self.directory / f"{name}.log",
            append=True,
            cwd=self.directory,
            text=True,
            user=user,
        )
        self._running.append(process)
        return process

    def talk(self, command: Sequence[str]) -> subprocess.Popen[str]:
        """Start a process with piped input and output, and its errors in ``talk.log``."""
        pipe = subprocess.PIPE
        process = spawn(
            command,
            self.directory / "talk.log",
            append=True,
            cwd=self.directory,
            stdin=pipe,
            stdout=pipe,
            text=True,
        )
        self._running.append(process)
        return process

    def end(self, process: subprocess.Popen[str]) -> None:
        """Kill a process with SIGKILL, and keep its files."""
        kill(process)
        self._running.remove(process)

    def end_all(self) -> None:
        """Kill all processes, in reverse order."""
        for process in reversed(tuple(self._running)):
            self.end(process)

    def wait_for(
        self,
        ask: Callable[[], T | None],
        what: str,
        step_s: float = 0.05,
        timeout_s: float = START_TIMEOUT_S,
    ) -> T:
        """Poll until there is a result, retrying after connection errors.

        Args:
            ask: Returns the result, or None.
            what: A description for the error message.
            step_s: The polling interval.
            timeout_s: How long to poll.

        Raises:
            ClusterFailed: A process exited.
            ClusterTimedOut: There was no result in time.
        """
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            try:
                answer = ask()
            except OSError:
                answer = None
            if answer is not None:
                return answer
            if any(process.poll() is not None for process in self._running):
                raise ClusterFailed(f"no {what}, a process ended: {self.last_log_lines()}")
            time.sleep(step_s)
        raise ClusterTimedOut(f"no {what} after {timeout_s:.0f} s: {self.last_log_lines()}")

    def last_log_lines(self) -> str:
        """Return the last line of each log."""
        texts = [path.read_text(errors="replace") for path in sorted(self.directory.glob("*.log"))]
        return "; ".join(text.strip().splitlines()[-1] for text in texts if text.strip())


@contextmanager
def children(prefix: str, parent: Path | None) -> Iterator[Children]:
    """Own processes inside the context, in a new directory below ``parent``."""
    directory = Path(tempfile.mkdtemp(prefix=f"{prefix}-", dir=parent))
    owned = Children(directory)
    try:
        yield owned
    finally:
        owned.end_all()
        shutil.rmtree(directory, ignore_errors=True)


def free_ports(count: int) -> list[int]:
    """Return consecutive free ports.

    They are below the ephemeral range, so that no client takes the port of a restarting server.
    """
    base = free_base_port(count)
    return list(range(base, base + count))
