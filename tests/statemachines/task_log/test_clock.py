"""The task log across wall clock jumps: durations keep their length, and dates stay fixed."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.task_log.format import MICRO, TaskLogLimits
from statemachines.task_log.requests import RequestInvalid, task_spec
from tests.statemachines.task_log.driver import LEASE, START, Driver, node_spec

HOUR = 3600 * MICRO
YEAR = 365 * 24 * HOUR


def log_after_clock_correction() -> Driver:
    """Return a log that was created with clocks a year ahead, which were then corrected."""
    log = Driver(lead=0)
    log.node("n1", lease=24 * HOUR)
    log.task("before", not_before=START + HOUR)
    log.time += MICRO
    log.lead = -YEAR
    return log


# --- dates ----------------------------------------------------------------------------------------


def test_deadline_set_after_a_clock_correction_expires_on_time() -> None:
    log = log_after_clock_correction()
    assert log.today is not None
    log.task("date", deadline=log.today + HOUR)
    log.task("duration", deadline_in=HOUR)
    log.wait(HOUR - 1)
    assert (log.state("date"), log.state("duration")) == ("ready", "ready")
    log.wait(1)
    assert (log.state("date"), log.state("duration")) == ("dead", "dead")


def test_delayed_task_submitted_after_a_clock_correction_starts_on_time() -> None:
    log = log_after_clock_correction()
    assert log.today is not None
    log.task("date", not_before=log.today + HOUR)
    log.task("duration", not_before_in=HOUR)
    log.wait(HOUR - 1)
    assert (log.state("date"), log.state("duration")) == ("waiting", "waiting")
    log.wait(1)
    assert (log.state("date"), log.state("duration")) == ("ready", "ready")


def test_absolute_start_time_follows_the_corrected_wall_clock() -> None:
    log = (
        log_after_clock_correction()
    )  # "before" waits for a date that is a year and an hour away by now
    log.wait(2 * HOUR)
    assert log.state("before") == "waiting"
    log.lead = HOUR
    log.wait(0)
    assert log.state("before") == "ready"


def test_ready_task_stays_ready_when_the_wall_clock_jumps_back() -> None:
    log = Driver(lead=0)
    registration = log.node("n1")
    log.task("a", not_before=START + HOUR, backoff=0)
    log.lead = HOUR
    log.wait(0)
    log.lead = 0
    log.wait(0)
    log.drain("n1")
    log.drain("n1", False)
    assert log.state("a") == "ready"
    assert log.fail("a", log.token("n1", registration)) == "ready"


def test_task_expired_by_a_wrong_clock_can_be_retried_after_the_correction() -> None:
    log = Driver(lead=0)
    log.task("a", deadline=START + HOUR)
    log.lead = YEAR
    log.wait(0)
    assert log.state("a") == "dead"
    with pytest.raises(CommandFailed, match="in the past"):
        log.retry("a")
    log.lead = 0
    log.retry("a")
    assert log.state("a") == "ready"


# --- durations ------------------------------------------------------------------------------------


@pytest.mark.parametrize("jump", [-YEAR, YEAR])
def test_durations_are_unaffected_by_wall_clock_jumps(jump: int) -> None:
    log = Driver(lead=0)
    registration = log.node("n1", lease=2 * LEASE)
    log.task("held")
    log.task("failed", backoff=LEASE)
    tokens = {claim.task.id: claim.token for claim in log.claim("n1", registration, 2)}
    log.fail("failed", tokens["failed"])
    log.task("later", not_before_in=LEASE, deadline_in=3 * LEASE)
    log.lead = jump
    log.wait(LEASE - 1)
    states = {name: log.state(name) for name in ("held", "failed", "later")}
    assert states == {"held": "claimed", "failed": "waiting", "later": "waiting"}
    log.wait(1)
    assert {log.state(name) for name in states} == {"ready"}
    log.wait(2 * LEASE)
    assert log.state("later") == "dead"


def test_retention_age_is_unaffected_by_wall_clock_jumps() -> None:
    log = Driver(lead=0)
    log.task("a")
    log.cancel("a")
    log.retain(10, HOUR)
    log.lead = YEAR
    log.wait(HOUR - 1)
    assert log.find("a") is not None
    log.wait(1)
    assert log.find("a") is None


def test_resubmission_with_relative_times_is_idempotent() -> None:
    log = Driver(lead=0)
    spec = task_spec("a", "work", not_before_in=HOUR, deadline_in=2 * HOUR)
    first = log.submit(spec)
    log.time += 10 * MICRO
    assert log.submit(spec).created == first.created
    assert log.submit(log.get("a").spec).created == first.created  # also as ``get`` returns it
    with pytest.raises(CommandFailed, match="other content"):
        log.submit(task_spec("a", "work", not_before_in=HOUR, deadline_in=3 * HOUR))


def test_relative_start_is_validated_against_an_absolute_deadline() -> None:
    log = Driver(lead=-YEAR)
    assert log.today is not None
    with pytest.raises(CommandFailed, match="must not begin before its deadline has passed"):
        log.task("a", not_before_in=2 * HOUR, deadline=log.today + HOUR)
    log.task("a", not_before_in=HOUR, deadline=log.today + 2 * HOUR)


def test_conflicting_or_negative_durations_are_rejected() -> None:
    with pytest.raises(RequestInvalid, match="twice"):
        task_spec("a", "work", deadline=START, deadline_in=HOUR)
    with pytest.raises(RequestInvalid, match="not from 0"):
        task_spec("a", "work", deadline_in=-1)
    with pytest.raises(RequestInvalid, match="must not begin"):
        task_spec("a", "work", deadline_in=HOUR, not_before_in=HOUR)


def test_log_without_a_wall_clock_rejects_durations_with_the_legacy_error_text() -> None:
    log = Driver()
    with pytest.raises(CommandFailed, match=r"^the deadline is not from 0 to 9223372036854775807$"):
        log.task("a", deadline_in=HOUR)


# --- reported times -------------------------------------------------------------------------------


def test_events_report_the_wall_clock_time_at_which_they_happened() -> None:
    log = log_after_clock_correction()
    log.task("after", deadline_in=HOUR, not_before_in=MICRO)
    today = log.today
    assert today is not None
    log.wait(MICRO)
    before, after = log.get("before"), log.get("after")
    assert (before.submitted, before.until) == (START, START + HOUR)
    assert (after.submitted, after.changed) == (today, today + MICRO)
    assert (after.spec.not_before, after.spec.deadline) == (today + MICRO, today + HOUR)
    assert log.page().tasks[1].submitted == today
    assert [change.time for change in log.changes()] == [START, START, today, today + MICRO]
    assert log.stats().time == today + MICRO
    assert log.nodes()["n1"].until == START + 24 * HOUR - YEAR


def test_lease_expiry_and_estimates_are_reported_in_wall_clock_time() -> None:
    log = log_after_clock_correction()
    registration = log.update(node_spec("n2", speed=MICRO), 0)
    log.drain("n1")
    log.task("a", size=MICRO, deadline_in=HOUR)
    (explained,) = log.explain("a").candidates
    assert log.today is not None
    assert (explained.finish, explained.late) == (log.today + MICRO, False)
    (claim,) = log.claim("n2", registration)
    assert claim.task.deadline == log.today + HOUR
    assert log.get("a").until == log.today + LEASE
    # The worker gets the time of the replicated clock, as in earlier releases.
    assert claim.until == log.time + LEASE


def test_failed_command_does_not_advance_the_clock() -> None:
    log = log_after_clock_correction()
    before = list(log.log.snapshot())
    with pytest.raises(CommandFailed):
        log.cancel("missing")
    assert list(log.log.snapshot()) == before


def test_work_per_command_is_bounded_after_a_large_clock_jump() -> None:
    log = Driver(TaskLogLimits(steps_max=8), lead=0)
    for number in range(40):
        log.task(f"t{number}", deadline=START + HOUR)
    log.lead = YEAR
    log.task("last")
    assert 0 < len(log.ids(state="dead")) <= 8
    log.wait(0)
    assert len(log.ids(state="dead")) == 40


def test_most_recent_clock_jumps_survive_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachines.task_log.clock.CLOCK_JUMPS_MAX", 3)
    log = Driver(lead=0)
    dates = []
    for number in range(6):
        log.lead = number * HOUR
        log.task(f"t{number}")
        dates.append(log.today)
        log.time += MICRO
    twin = log.restored()
    for each in (log, twin):
        assert [each.get(f"t{number}").submitted for number in range(3, 6)] == dates[3:]
