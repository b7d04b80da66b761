"""System clocks that account for suspend, which trio's clock does not."""

from __future__ import annotations

import time

_SUSPEND_CLOCK_NAMES = (
    ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"),  # Linux
    ("CLOCK_MONOTONIC_RAW", "CLOCK_UPTIME_RAW"),  # macOS
)
"""Pairs of clocks: the first includes time in suspend, and the second does not."""


def _suspend_clocks() -> tuple[int, int] | None:
    for names in _SUSPEND_CLOCK_NAMES:
        with_suspend, without_suspend = (getattr(time, name, None) for name in names)
        if with_suspend is not None and without_suspend is not None:
            return with_suspend, without_suspend
    return None


_CLOCKS = _suspend_clocks()


def read_suspended_us() -> int:
    """Return the time that this machine has spent suspended, in microseconds, plus a constant.

    Trio's clock stops during suspend, which keeps timeouts from expiring. The staleness of a
    replica's state must keep growing during suspend, so it needs this value too. On platforms that
    lack a pair of clocks from ``_SUSPEND_CLOCK_NAMES``, trio's clock is assumed to keep running,
    and this function returns 0.
    """
    if _CLOCKS is None:
        return 0
    with_suspend, without_suspend = _CLOCKS
    return (time.clock_gettime_ns(with_suspend) - time.clock_gettime_ns(without_suspend)) // 1000


def read_elapsed_s() -> float:
    """Return a monotonic time in seconds that includes system suspend.

    The value is consistent across threads, and independent of any event loop's clock.
    """
    return time.monotonic() if _CLOCKS is None else time.clock_gettime(_CLOCKS[0])
