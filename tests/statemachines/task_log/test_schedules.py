"""Recurring tasks: cron and daylight saving time, outages, overlaps and clock corrections."""

from __future__ import annotations

from datetime import datetime
from itertools import islice
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from msgpack import packb

from paxos.core.state_machine import EXACT_REQUESTS_GATE, CommandFailed, RequiredPermission
from paxos.tasks.schedule import Schedule, to_recurrence
from statemachines.task_log import requests
from statemachines.task_log.format import MICRO, SCHEDULE, ScheduleSpec, TaskLogLimits, spec_fields
from statemachines.task_log.recurrence import latest_occurrence, next_occurrence
from tests.statemachines.task_log.driver import Driver

MINUTE = 60 * MICRO


def command(kind: str = "work", **fields: Any) -> bytes:
    when, task = Schedule("s", **fields), requests.task_spec("s", kind)
    return requests.schedule_command(
        ScheduleSpec(task, to_recurrence(when), when.missed, when.overlap)
    )


def scheduled(start: str = "2027-01-01", tasks_max: int = 1000, **fields: Any) -> Driver:
    log = Driver(TaskLogLimits(tasks_max=tasks_max), lead=0, feature=8)
    log.time = int(datetime.fromisoformat(f"{start}T00:00Z").timestamp()) * MICRO
    log.apply(command(**fields))
    return log


def times(log: Driver) -> list[str]:
    return [each.split("T")[1][:5] for each in log.ids()]


@pytest.mark.parametrize(
    ("start", "utc"),
    [("2027-03-27", ["01:30", "01:00", "00:30"]), ("2027-10-30", ["00:30", "00:30", "01:30"])],
)
def test_daily_schedule_runs_once_a_day_across_daylight_saving_changes(
    start: str, utc: list[str]
) -> None:
    log = scheduled(start, cron="30 2 * * *", zone="Europe/Berlin")
    for _ in range(3 * 48):
        log.idle(30 * MINUTE)
        log = log.restored()
    assert times(log) == utc


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["America/New_York", "America/Santiago", "Asia/Kathmandu"])
@pytest.mark.parametrize(
    "cron", ["30 0,1,2,23 * * 6,0", "*/30 0-3,23 * * 0", "0 9 L * *", "5 4 13 * fri", "0 0 * * 1#2"]
)
def test_schedule_run_times_match_the_cronsim_library(cron: str, zone: str) -> None:
    table = to_recurrence(Schedule("s", cron=cron, zone=zone))
    start = datetime(2027, 1, 1, tzinfo=ZoneInfo(zone))
    dates = [int(each.timestamp()) * MICRO for each in islice(CronSim(cron, start), 550)]
    assert [next_occurrence(table, each) for each in dates[:-1]] == dates[1:]
    assert latest_occurrence(table, dates[0], dates[-1] - 1) == dates[-2]


@pytest.mark.parametrize(
    ("missed", "expected"),
    [("all", ["00:01", "00:02", "00:03"]), ("latest", ["00:03"]), ("skip", [])],
)
def test_runs_missed_during_an_outage_follow_the_missed_run_policy(
    missed: str, expected: list[str]
) -> None:
    log = scheduled(every=60, missed=missed)
    log.time += 210 * MICRO
    log.apply(command(every=60, missed=missed))  # a restarted service defines it again
    log.idle(31 * MICRO)
    assert times(log) == [*expected, "00:04"]


@pytest.mark.parametrize(
    ("overlap", "during", "after"), [("allow", 2, 2), ("skip", 1, 1), ("wait", 1, 2)]
)
def test_overlapping_scheduled_run_follows_the_overlap_policy(
    overlap: str, during: int, after: int
) -> None:
    log = scheduled(every=60, overlap=overlap)
    log.idle(MINUTE)
    log.idle(MINUTE)
    assert len(log.ids()) == during
    log.cancel(log.ids()[0])
    log.idle(MICRO)
    assert len(log.ids()) == after


def test_backward_clock_jump_does_not_repeat_scheduled_run() -> None:
    log = scheduled(every=60)
    log.idle(MINUTE)
    log.retain(0)
    log.cancel(*log.ids())
    log.lead = -MINUTE
    log.apply(command(every=30))
    log.idle(MINUTE)
    assert log.ids() == []


def test_full_task_log_postpones_a_scheduled_run() -> None:
    log = scheduled(every=60, missed="all", tasks_max=1)
    log.idle(2 * MINUTE)
    log.retain(0)
    log.cancel(*log.ids())
    log.idle(MICRO)
    assert times(log) == ["00:02"]


def test_replacing_a_schedule_needs_permission_for_old_and_new_task_kinds() -> None:
    needs = scheduled(every=60).log.command_needs(command("other", every=1))
    assert list(needs) == [
        EXACT_REQUESTS_GATE,
        RequiredPermission("submit", "other"),
        RequiredPermission("submit", "work"),
    ]


@pytest.mark.parametrize("field", ["minutes", "days", "offsets"])
@pytest.mark.parametrize("value", [None, b"", bytes(180), b"\xff" * 1279, b"\xff" * 6])
def test_malformed_schedule_is_rejected(field: str, value: object) -> None:
    table = to_recurrence(Schedule("s", cron="0 0 1 1 *"))._replace(**{field: value})
    spec = spec_fields(requests.task_spec("s", "work")), table, "all", "allow"
    with pytest.raises(CommandFailed, match="malformed: the timetable"):
        Driver(lead=0, feature=8).apply(packb((1, SCHEDULE, spec)))


@pytest.mark.slow
def test_redefinition_keeps_overdue_occurrences_in_order_from_level_9() -> None:
    policy = {"missed": "all", "overlap": "wait"}
    log = scheduled(every=120, **policy)
    log.feature = 9
    for fields in ({"cron": "*/5 * * * *"}, {"every": 60}):
        log.idle(6 * MINUTE)
        log.apply(command(**fields, **policy))
        log = log.restored()
    log.idle(MINUTE)
    for _ in range(6):
        log.cancel(log.ids()[-1])
        log.idle(MICRO)
    assert times(log) == ["00:02", "00:04", "00:06", "00:10", "00:13"]


def test_ids_of_a_fractional_interval_sort_by_time_from_level_9() -> None:
    log = scheduled(every=0.5, missed="all", overlap="wait")
    log.feature = 9
    for _ in range(4):
        log.idle(MICRO // 2)
        log.idle(MICRO // 2)
        assert len(log.ids(state="ready")) == 1
        log.cancel(log.ids()[-1])
    assert log.ids() == sorted(log.ids())


@pytest.mark.slow
def test_cron_macro_stands_for_its_expression() -> None:
    macro, fields = (to_recurrence(Schedule("s", cron=each)) for each in ("@daily", "0 0 * * *"))
    assert macro == fields
