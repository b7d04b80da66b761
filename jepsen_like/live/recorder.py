"""Incremental recording of an operation history.

Entries are timestamped on one monotonic clock and flushed to the file immediately, so the history
survives a crash of the checker or of this process.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

from jepsen_like.history import NEMESIS, Entry, EntryType, entry_line


class Clock:
    """Time since the run began, on this process's monotonic clock.

    Args:
        now_ns: The time source.
    """

    def __init__(self, now_ns: Callable[[], int] = time.monotonic_ns) -> None:
        self._now_ns = now_ns
        self._start_ns = now_ns()

    def restart(self) -> None:
        """Reset the time to zero. Must be called before anything is recorded."""
        self._start_ns = self._now_ns()

    def elapsed_ns(self) -> int:
        """Return nanoseconds since the run began."""
        return self._now_ns() - self._start_ns

    def elapsed_s(self) -> float:
        """Return seconds since the run began."""
        return self.elapsed_ns() / 1e9


class Recorder:
    """The history of one run, in memory and in a file.

    Args:
        path: The history file, which must not exist yet.
        clock: The run's clock. Several recorders may share it.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self.path = path
        self.entries: list[Entry] = []
        self.in_flight = 0  # number of operations in flight
        self._clock = clock
        self._file: IO[str] = path.open("x", encoding="utf-8", newline="\n")

    def invoke(self, process: int, f: str, key: str | None, value: Any) -> Entry:
        """Record an invocation. Must be called before the request is sent."""
        self.in_flight += 1
        return self._add(Entry(process, "invoke", f, key, value, self._clock.elapsed_ns()))

    def end(
        self, invocation: Entry, kind: EntryType, value: Any, error: str | None = None
    ) -> Entry:
        """Record an outcome. Must be called after the response is received."""
        self.in_flight -= 1
        return self._add(
            Entry(
                invocation.process,
                kind,
                invocation.f,
                invocation.key,
                value,
                self._clock.elapsed_ns(),
                error,
            )
        )

    def record_event(self, f: str, value: Any) -> None:
        """Record an event of the nemesis or of the run itself."""
        self._add(Entry(NEMESIS, "info", f, None, value, self._clock.elapsed_ns()))

    def close(self) -> None:
        """Fsync and close the file. Calling it again has no effect."""
        if not self._file.closed:
            self._file.flush()
            os.fsync(self._file.fileno())
            self._file.close()

    def _add(self, entry: Entry) -> Entry:
        self.entries.append(entry)
        self._file.write(entry_line(entry))
        self._file.flush()
        return entry
