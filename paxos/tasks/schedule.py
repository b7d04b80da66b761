"""Schedules, and the compiler from a cron expression and a time zone to a ``Timetable``."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from paxos.tasks.options import Duration, to_micro_units
from statemachines.task_log.format import Missed, Overlap
from statemachines.task_log.recurrence import (
    CALENDAR_CYCLE_DAYS,
    MINUTE_US,
    MINUTES_PER_DAY,
    TIME_MAX_US,
    UTC_OFFSET_STRUCT,
    Recurrence,
    Timetable,
)
from statemachines.task_log.requests import RequestInvalid

_EPOCH = datetime(1970, 1, 1)
# A constant, so that compiling again gives the same table.
_ZONE_SCAN_START_MINUTE = 50 * 365 * MINUTES_PER_DAY
_ZONE_SCAN_STEP_MINUTES = 3 * MINUTES_PER_DAY  # no zone changes its offset twice within this time
_CRON_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


@dataclass(frozen=True)
class Schedule:
    """When a recurring task runs. Give either ``every`` or ``cron``.

    A task's ID is the schedule's name and the time, such as ``daily@2030-01-31T05:30:00Z``. A task
    log holds 2,000 schedules, and a cron expression has up to 200 characters.

    **Daylight saving time.** Take ``30 2 * * *``. In spring, when the clocks skip 02:30, the task
    runs at the moment of the change. In autumn, when 02:30 occurs twice, it runs once. These
    adjustments do not apply if the minute or hour field starts with ``*``, so ``*/15 * * * *``
    keeps running every 15 minutes.

    **Time zone rules** are stored with the schedule, so that all replicas agree on them. If a
    country changes its rules, update the system's ``tzdata``, or else the one from pip, on every
    machine that calls ``schedule``. Then restart the program, whose next call replaces the stored
    rules.

    **Wrong clocks.** A schedule never goes back to an earlier occurrence. If most replicas' clocks
    jump a year ahead and are then corrected, it does not run until that future date. To reset it,
    call ``unschedule``, and then ``schedule`` again.

    Attributes:
        name: Identifies the schedule, and starts the IDs of its tasks.
        every: An interval. Occurrences are its multiples since the Unix epoch.
        cron: A cron expression with five fields, such as ``"30 6 * * mon-fri"``, or one like
            ``"@daily"``.
        zone: The IANA time zone of ``cron``.
        missed: Which occurrences get a task after an outage of the cluster: the "latest", "all", or
            none that is more than 10 s late ("skip").
        overlap: What an occurrence does while the previous task is unfinished: create its task
            ("allow"), create none ("skip"), or "wait" and then follow ``missed``.
    """

    name: str
    _: KW_ONLY
    every: Duration | None = None
    cron: str | None = None
    zone: str | ZoneInfo = "UTC"
    missed: Missed = "latest"
    overlap: Overlap = "allow"


def to_recurrence(schedule: Schedule) -> Recurrence:
    """Return a schedule's occurrences in the form that the task log stores."""
    if not isinstance(schedule, Schedule):
        raise TypeError(f"expected Schedule('name', every=60) or the like, not {schedule!r}")
    if (schedule.every is None) == (schedule.cron is None):
        raise RequestInvalid(f"schedule {schedule.name} needs exactly one of every= and cron=")
    if schedule.cron is not None:
        return _compile_cron(str(schedule.cron), str(schedule.zone))
    if str(schedule.zone) != "UTC":
        raise RequestInvalid("an interval has no time zone; use cron= for local times")
    return to_micro_units(schedule.every, "every")


@lru_cache(maxsize=64)
def _compile_cron(cron: str, zone: str) -> Timetable:
    fields = _CRON_MACROS.get(cron.strip().lower(), cron).split()
    try:
        if len(fields) != 5:
            raise CronSimError("it needs five fields")
        minute_bitmap = _build_cron_bitmap(
            [*fields[:2], "*", "*", "*"], timedelta(minutes=1), MINUTES_PER_DAY
        )
        day_bitmap = _build_cron_bitmap(
            ["0", "0", *fields[2:]], timedelta(days=1), CALENDAR_CYCLE_DAYS
        )
    except CronSimError as error:
        raise RequestInvalid(
            f"invalid cron expression {cron!r}: {str(error).lower()}; write minute, hour, day,"
            " month and weekday, like '30 6 * * mon-fri'"
        ) from None
    is_fixed_time = not any(field.startswith("*") for field in fields[:2])
    return Timetable(
        " ".join([*fields, zone]),
        minute_bitmap,
        day_bitmap,
        _encode_utc_offsets(zone),
        is_fixed_time,
    )


def _build_cron_bitmap(fields: list[str], unit: timedelta, count: int) -> bytes:
    bits = 0
    for occurrence in CronSim(" ".join(fields), _EPOCH - timedelta(seconds=1)):
        if (position := (occurrence - _EPOCH) // unit) >= count:
            break
        bits |= 1 << position
    if not bits:
        raise CronSimError("no date matches it")
    return bits.to_bytes((count + 7) // 8, "little")


def _encode_utc_offsets(name: str) -> bytes:
    try:
        zone = UTC if name == "UTC" else ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise RequestInvalid(
            f"unknown time zone {name!r}; use a name like 'Europe/Berlin', and install tzdata if"
            " this system has no time zone database"
        ) from None

    def offset(minute: int) -> int:
        utc_offset = datetime.fromtimestamp(60 * minute, zone).utcoffset()
        assert utc_offset is not None
        return utc_offset // timedelta(minutes=1)

    spans = [(0, offset(_ZONE_SCAN_START_MINUTE))]
    for probe in range(_ZONE_SCAN_START_MINUTE, TIME_MAX_US // MINUTE_US, _ZONE_SCAN_STEP_MINUTES):
        if offset(probe) != spans[-1][1]:
            minutes = range(probe - _ZONE_SCAN_STEP_MINUTES, probe + 1)
            change = minutes[bisect_left(minutes, True, key=lambda m: offset(m) != spans[-1][1])]
            spans.append((change, offset(change)))
    return b"".join(UTC_OFFSET_STRUCT.pack(*span) for span in spans)
