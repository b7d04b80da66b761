"""Lets other threads look into a trio run while all its tasks wait.

To hand a read over to a node's thread and back costs ten times the read. It guards that nothing of
the run goes on while somebody looks, and that nobody who looks ever waits for the run.
"""

from __future__ import annotations

import threading

import trio


class IdleLock(trio.abc.Instrument):
    """Knows whether the run that it is an instrument of waits.

    Attributes:
        lock: Hold it to look.
        is_idle: If true while ``lock`` is held, the run stands still until that is released.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()  # a signal's handler may look while its thread does
        self.is_idle = False

    def before_io_wait(self, timeout: float) -> None:
        """Let others look."""
        self.is_idle = timeout > 0

    def after_io_wait(self, timeout: float) -> None:
        """Let nobody begin to look, and wait for whoever has."""
        self.is_idle = False
        with self.lock:
            pass
