"""Readings of this machine's clocks that trio does not give."""

from __future__ import annotations

import time

_COUNTING_SLEEP = (
    ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"),  # Linux
    ("CLOCK_MONOTONIC_RAW", "CLOCK_UPTIME_RAW"),  # macOS
)
"""Clocks that run while the machine sleeps, each with its like that stands still."""


def _sleep_clocks() -> tuple[int, int] | None:
    for names in _COUNTING_SLEEP:
        running, still = (getattr(time, name, None) for name in names)
        if running is not None and still is not None:
            return running, still
    return None


_CLOCKS = _sleep_clocks()


def read_slept_us() -> int:
    """Return how long this machine has slept, in microseconds, from some fixed number on.

    Trio's clock stands still meanwhile, so that no deadline passes unheard; what is measured for
    others goes on. Where there is no telling them apart, trio's clock runs on, and this is 0.
    """
    if _CLOCKS is None:
        return 0
    running, still = _CLOCKS
    return (time.clock_gettime_ns(running) - time.clock_gettime_ns(still)) // 1000


def read_elapsed_s() -> float:
    """Return seconds since some fixed moment, those that this machine slept included.

    The same in every thread, and in no event loop's time.
    """
    return time.monotonic() if _CLOCKS is None else time.clock_gettime(_CLOCKS[0])
