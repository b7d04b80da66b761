"""System clocks that account for suspend, which trio's clock does not."""

from __future__ import annotations

import time

_COUNTING_SLEEP = (
    ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"),  # Linux
    ("CLOCK_MONOTONIC_RAW", "CLOCK_UPTIME_RAW"),  # macOS
)
"""Pairs of clocks: the first includes time in suspend, and the second does not."""


def _sleep_clocks() -> tuple[int, int] | None:
    for names in _COUNTING_SLEEP:
        running, still = (getattr(time, name, None) for name in names)
        if running is not None and still is not None:
            return running, still
    return None


_CLOCKS = _sleep_clocks()


def read_slept_us() -> int:
    """Return the time that this machine has spent suspended, in microseconds, plus a constant.

    Trio's clock stops during suspend, which keeps timeouts from expiring. The staleness of a
    replica's state must keep growing during suspend, so it needs this value too. On platforms that
    lack a pair of clocks from ``_COUNTING_SLEEP``, trio's clock is assumed to keep running, and
    this function returns 0.
    """
    if _CLOCKS is None:
        return 0
    running, still = _CLOCKS
    return (time.clock_gettime_ns(running) - time.clock_gettime_ns(still)) // 1000


def read_elapsed_s() -> float:
    """Return a monotonic time in seconds that includes system suspend.

    The value is consistent across threads, and independent of any event loop's clock.
    """
    return time.monotonic() if _CLOCKS is None else time.clock_gettime(_CLOCKS[0])
