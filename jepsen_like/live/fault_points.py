"""Fault injection points inside a node: its disk and its clocks.

These faults cannot be produced by signals or by the network. They are injected through a ``Disk``
wrapper below the log and a custom trio clock, can be changed at run time, and count their effects.
``paxos serve`` contains none of this code.
"""

from __future__ import annotations

import errno
import os
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from paxos.storage.disk import Disk, File, FileId, Lock


class DiskFaults:
    """The active disk faults and their counters.

    Attributes:
        full: Whether files cannot grow. Preallocated space is still writable.
        sync_delay_s: Extra latency for each fsync.
        sync_fails: Whether fsyncs fail with ``EIO``.
        counts: Number of effects per fault.
    """

    def __init__(self) -> None:
        self.full = False
        self.sync_delay_s = 0.0
        self.sync_fails = False
        self.counts: Counter[str] = Counter()

    def raise_if_full(self) -> None:
        """Raise ``ENOSPC`` if the disk is full. Called before a file grows."""
        if self.full:
            self.counts["full"] += 1
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def before_sync(self) -> None:
        """Fail or delay an fsync if such a fault is active."""
        if self.sync_fails:
            self.counts["failed"] += 1
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if self.sync_delay_s:
            self.counts["slowed"] += 1
            time.sleep(self.sync_delay_s)


class FaultyDisk:
    """A ``Disk`` wrapper that injects faults."""

    def __init__(self, inner: Disk, faults: DiskFaults) -> None:
        self._inner = inner
        self._faults = faults

    @property
    def sync_method(self) -> str:
        """See ``Disk``."""
        return f"{self._inner.sync_method}, with fault points"

    def random_bytes(self, size: int) -> bytes:
        """See ``Disk``."""
        return self._inner.random_bytes(size)

    def make_directory(self, path: Path) -> None:
        """See ``Disk``."""
        self._inner.make_directory(path)

    def names(self, directory: Path) -> list[str]:
        """See ``Disk``."""
        return self._inner.names(directory)

    def read(self, path: Path, offset: int = 0, length: int | None = None) -> bytes:
        """See ``Disk``."""
        return self._inner.read(path, offset, length)

    def size(self, path: Path) -> int:
        """See ``Disk``."""
        return self._inner.size(path)

    def uncache(self, path: Path) -> None:
        """See ``Disk``."""
        self._inner.uncache(path)

    def create(self, path: Path) -> File:
        """See ``Disk``."""
        return _FaultyFile(self._inner.create(path), self._faults)

    def file_id(self, path: Path) -> FileId:
        """See ``Disk``."""
        return self._inner.file_id(path)

    def rename(self, old: Path, new: Path) -> None:
        """See ``Disk``."""
        self._inner.rename(old, new)

    def remove(self, path: Path) -> None:
        """See ``Disk``."""
        self._inner.remove(path)

    def truncate(self, path: Path, size: int) -> None:
        """See ``Disk``."""
        self._inner.truncate(path, size)

    def sync_directory(self, directory: Path) -> None:
        """See ``Disk``."""
        self._faults.before_sync()
        self._inner.sync_directory(directory)

    def free_bytes(self, directory: Path) -> int:
        """See ``Disk``."""
        return 0 if self._faults.full else self._inner.free_bytes(directory)

    def lock(self, directory: Path) -> Lock:
        """See ``Disk``."""
        return self._inner.lock(directory)

    def holder(self, directory: Path) -> int | None:
        """See ``Disk``."""
        return self._inner.holder(directory)


class _FaultyFile:
    """A file of a ``FaultyDisk``. Log files always start empty, so the initial size is 0."""

    def __init__(self, inner: File, faults: DiskFaults) -> None:
        self._inner = inner
        self._faults = faults
        self._size = 0

    def write(self, buffers: Sequence[bytes], offset: int) -> int:
        self._before_write(buffers, offset)
        return self._inner.write(buffers, offset)

    def write_durably(self, buffers: Sequence[bytes], offset: int) -> int:
        self._before_write(buffers, offset)
        self._faults.before_sync()
        return self._inner.write_durably(buffers, offset)

    def sync(self) -> None:
        self._faults.before_sync()
        self._inner.sync()

    def close(self) -> None:
        self._inner.close()

    def _before_write(self, buffers: Sequence[bytes], offset: int) -> None:
        end = offset + sum(map(len, buffers))
        if end > self._size:
            self._faults.raise_if_full()
            self._size = end


class FaultyClock(trio.abc.Clock):
    """A trio clock with an adjustable rate, and a wall clock that can also jump.

    All timers in the process use this clock. Its monotonic time never decreases.
    """

    def __init__(self) -> None:
        self.rate = 1.0
        self._rate_changed_at = time.perf_counter()  # real time of the last rate change
        self._monotonic_s = 0.0  # monotonic reading at that time
        self._wall_us = time.time_ns() // 1000  # wall clock reading at that time

    def start_clock(self) -> None:
        """Do nothing; the clock needs no startup."""

    def current_time(self) -> float:
        """Return the monotonic time that this process sees, in seconds."""
        return self._monotonic_s + self._elapsed_s()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return the real time until ``deadline``, in seconds."""
        return (deadline - self.current_time()) / self.rate

    def wall_us(self) -> int:
        """Return the wall clock time that this process sees, in microseconds since 1970."""
        return self._wall_us + int(self._elapsed_s() * 1e6)

    def set_rate(self, rate: float) -> None:
        """Set the rate of both clocks. A rate above 1 is faster than real time."""
        now = time.perf_counter()
        elapsed_s = (now - self._rate_changed_at) * self.rate
        self._monotonic_s += elapsed_s
        self._wall_us += int(elapsed_s * 1e6)
        self._rate_changed_at = now
        self.rate = rate

    def jump(self, seconds: float) -> None:
        """Move the wall clock forward, or backward if ``seconds`` is negative."""
        self._wall_us += int(seconds * 1e6)

    def _elapsed_s(self) -> float:
        return (time.perf_counter() - self._rate_changed_at) * self.rate


class FaultController:
    """The control interface for one process's faults.

    A request may contain these fields:

    - ``disk_full`` (boolean), ``sync_delay_s``, ``sync_fails`` (boolean)
    - ``clock_rate`` (1 is normal), ``wall_jump_s`` (applied once)
    """

    def __init__(self) -> None:
        self.disk = DiskFaults()
        self.clock = FaultyClock()

    def apply(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Apply a request, and return the fault counters and clock readings."""
        before = self.clock.wall_us()
        if "disk_full" in request:
            self.disk.full = bool(request["disk_full"])
        if "sync_delay_s" in request:
            self.disk.sync_delay_s = float(request["sync_delay_s"])
        if "sync_fails" in request:
            self.disk.sync_fails = bool(request["sync_fails"])
        if "clock_rate" in request:
            self.clock.set_rate(float(request["clock_rate"]))
        if "wall_jump_s" in request:
            self.clock.jump(float(request["wall_jump_s"]))
        return {
            "counts": dict(self.disk.counts),
            "monotonic_s": self.clock.current_time(),
            "wall_before_us": before,
            "wall_us": self.clock.wall_us(),
            "true_s": time.monotonic(),
        }
