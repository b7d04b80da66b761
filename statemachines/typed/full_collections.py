"""Postpones the garbage collector's full collections while a migration runs.

A migration keeps every record decoded until it ends. Each full collection visits them all and holds
the GIL, for seconds with 100,000 large records. All replicas migrate at once, so they would miss
each other's heartbeats. Young objects are still collected, and the records are gone afterwards.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from threading import RLock

_NEVER = 2**30

_lock = RLock()
_running_count = 0  # a process may have several nodes, and each rehearses in a thread
_original_threshold = 0


@contextmanager
def postpone_full_collections() -> Iterator[None]:
    """Raise the process's threshold for a full collection, and restore it at the end."""
    global _running_count, _original_threshold
    with _lock:
        young, middle, threshold = gc.get_threshold()
        if not _running_count:
            _original_threshold = threshold
            gc.set_threshold(young, middle, _NEVER)
        _running_count += 1
    try:
        yield
    finally:
        with _lock:
            _running_count -= 1
            young, middle, threshold = gc.get_threshold()
            # The program may have chosen another value meanwhile.
            if not _running_count and threshold == _NEVER:
                gc.set_threshold(young, middle, _original_threshold)
