"""The occurrences of a schedule, in integer arithmetic.

Replicas may have different time zone databases and cron libraries, so they use neither. The client
compiles a cron expression and its zone into a ``Timetable``, which is part of the command.
"""

from __future__ import annotations

from bisect import bisect_right
from struct import Struct
from typing import Final, NamedTuple

MINUTE_US: Final = 60_000_000
MINUTES_PER_DAY: Final = 24 * 60

CALENDAR_CYCLE_DAYS: Final = 28 * 365 + 7
"""The period after which dates fall on the same weekdays again, until the year 2100."""

TIME_MAX_US: Final = 4_102_444_800_000_000
"""The start of the year 2100. No occurrence is at or after it, so it also means "never"."""

UTC_OFFSET_STRUCT: Final = Struct(">Ih")
"""A minute since the Unix epoch, and the UTC offset in minutes from then on."""


class Timetable(NamedTuple):
    """A compiled cron expression. The bitmaps are little-endian.

    Attributes:
        text: The expression and its zone, for display.
        minutes: One bit per minute of a local day.
        days: One bit per day of the cycle that starts on 1970-01-01.
        offsets: ``UTC_OFFSET_STRUCT`` entries in ascending order, starting at minute 0.
        fixed: Whether the expression names fixed times of day. If the clocks skip such a time, it
            occurs at the change. If they repeat it, it occurs only the first time.
    """

    text: str
    minutes: bytes
    days: bytes
    offsets: bytes
    fixed: bool


Recurrence = int | Timetable
"""A timetable, or an interval in microseconds whose multiples are the occurrences."""


def next_occurrence(recurrence: Recurrence, after: int) -> int:
    """Return the first occurrence after a calendar time, or ``TIME_MAX_US``."""
    if isinstance(recurrence, int):
        return min(TIME_MAX_US, (after // recurrence + 1) * recurrence)
    first = max(0, after // MINUTE_US + 1)
    spans: list[tuple[int, int]] = [
        *UTC_OFFSET_STRUCT.iter_unpack(recurrence.offsets),
        (TIME_MAX_US // MINUTE_US, 0),
    ]
    for index in range(bisect_right(spans, first, key=lambda span: span[0]) - 1, len(spans) - 1):
        start, offset = spans[index]
        local_minute = max(first, start) + offset
        if recurrence.fixed and index:
            # The local time just before the clocks changed.
            transition_time = start + spans[index - 1][1]
            local_minute = transition_time if first <= start else max(local_minute, transition_time)
        occurrence = max(start, _next_local_minute(recurrence, local_minute) - offset)
        if occurrence < spans[index + 1][0]:
            return occurrence * MINUTE_US
    return TIME_MAX_US


def latest_occurrence(recurrence: Recurrence, low: int, now: int) -> int:
    """Return the last occurrence up to ``now``, given a ``low`` one. This is a binary search."""
    high = min(now, TIME_MAX_US - 1)
    while next_occurrence(recurrence, low) <= high:
        middle = (low + high) // 2
        occurrence = next_occurrence(recurrence, middle)
        if occurrence <= high:
            low = occurrence
        else:
            high = middle
    return low


def _next_local_minute(table: Timetable, first: int) -> int:
    day = _next_set_bit(table.minutes, MINUTES_PER_DAY, first) // MINUTES_PER_DAY
    day = _next_set_bit(table.days, CALENDAR_CYCLE_DAYS, day)
    return _next_set_bit(table.minutes, MINUTES_PER_DAY, max(first, day * MINUTES_PER_DAY))


def _next_set_bit(bitmap: bytes, period: int, first: int) -> int:
    """Return the first set position from ``first`` on, in a bitmap that repeats forever."""
    bits = int.from_bytes(bitmap, "little")
    rest = (bits | bits << period) >> first % period
    return first + (rest & -rest).bit_length() - 1
