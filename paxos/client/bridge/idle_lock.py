"""A lock that lets other threads read the state of a trio run while the run is idle.

Passing a read to the node's thread and back costs much more than the read itself. The run cannot
resume while a reader holds the lock, and a reader never waits for the run to become idle.
"""

from __future__ import annotations

import threading

import trio


class IdleLock(trio.abc.Instrument):
    """A trio instrument that tracks whether the run is blocked waiting for I/O.

    Attributes:
        lock: Must be held while reading the run's state.
        readers: The IDs of the threads that hold ``lock``, or are about to.
        is_idle: Whether the run is waiting for I/O. If a reader sees True while holding ``lock``,
            the run stays paused until the reader releases the lock.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()  # reentrant, because a signal handler may also read
        self.readers: list[int] = []
        self.is_idle = False

    def before_io_wait(self, timeout: float) -> None:
        """Admit readers."""
        self.is_idle = timeout > 0

    def after_io_wait(self, timeout: float) -> None:
        """Stop admitting readers, and wait for the current one to finish."""
        self.is_idle = False
        with self.lock:
            pass
