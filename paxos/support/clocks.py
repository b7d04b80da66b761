"""System clocks that account for suspend, or that a test cannot freeze, unlike trio's clock."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

_SUSPEND_CLOCK_NAMES = (
    ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"),  # Linux
    ("CLOCK_MONOTONIC_RAW", "CLOCK_UPTIME_RAW"),  # macOS
)
"""Pairs of clocks: the first includes time in suspend, and the second does not."""


def _find_suspend_clocks() -> tuple[int, int] | None:
    for names in _SUSPEND_CLOCK_NAMES:
        boottime_clock, uptime_clock = (getattr(time, name, None) for name in names)
        if boottime_clock is not None and uptime_clock is not None:
            return boottime_clock, uptime_clock
    return None


_SUSPEND_CLOCK_IDS = _find_suspend_clocks()

monotonic: Callable[[], float] = (
    partial(time.monotonic)
    if _SUSPEND_CLOCK_IDS is None
    else partial(time.clock_gettime, _SUSPEND_CLOCK_IDS[1])
)
"""Like ``time.monotonic``, but freezegun does not replace it."""


def read_suspended_us() -> int:
    """Return the time that this machine has spent suspended, in microseconds, plus a constant.

    Trio's clock stops during suspend, which keeps timeouts from expiring. The staleness of a
    replica's state must keep growing during suspend, so it needs this value too. On platforms that
    lack a pair of clocks from ``_SUSPEND_CLOCK_NAMES``, trio's clock is assumed to keep running,
    and this function returns 0.
    """
    if _SUSPEND_CLOCK_IDS is None:
        return 0
    boottime_clock, uptime_clock = _SUSPEND_CLOCK_IDS
    return (time.clock_gettime_ns(boottime_clock) - time.clock_gettime_ns(uptime_clock)) // 1000


def read_elapsed_s() -> float:
    """Return a monotonic time in seconds that includes system suspend.

    The value is consistent across threads, and independent of any event loop's clock.
    """
    return (
        time.monotonic()
        if _SUSPEND_CLOCK_IDS is None
        else time.clock_gettime(_SUSPEND_CLOCK_IDS[0])
    )
