"""A failing timer stops no node, does not flood the log, and shows in the status."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from paxos.core.config import FEATURE, Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.serving.timers import BACKOFF_MAX_US, TimerScheduler
from paxos.core.state_machine import Stamp
from paxos.testing.stepped import SteppedCluster
from tests.core.serving.alarm import SECOND, Alarm, set_alarm
from tests.core.serving.hook_helpers import each_error, machine_with, raising, returning


def timers_of(machine: object) -> tuple[TimerScheduler, list[BaseException]]:
    noted: list[BaseException] = []
    return TimerScheduler({"m": machine}, lambda _, error: noted.append(error)), noted


def fire(timers: TimerScheduler, time: int) -> None:
    timers.fire(time, lambda *_: Stamp(1, 0, time))


@pytest.mark.parametrize("given", [datetime(2030, 1, 1, tzinfo=UTC), "5", [5], float("nan")])
def test_invalid_due_time_never_fires_and_is_reported(given: object) -> None:
    timers, noted = timers_of(machine_with(due=returning(given), pass_time=pytest.fail))
    assert timers.next_batch_at() is None
    assert timers.errors() == {"m": "due() failed with TypeError"}
    assert [f"returned {type(given).__name__}" in str(error) for error in noted] == [True]
    fire(timers, 10)
    assert list(map(type, noted)) == [TypeError] * 2


@each_error
def test_exception_from_due_or_pass_time_is_reported(error: type[BaseException]) -> None:
    for due, hook in ((raising(error), "due"), (returning(5), "pass_time")):
        timers, noted = timers_of(machine_with(due=due, pass_time=raising(error)))
        fire(timers, 10)
        assert type(noted[0]) is error
        assert timers.errors()["m"].startswith(f"{hook}()")
        assert timers.errors()["m"].endswith(error.__name__)


def test_timer_retries_use_capped_exponential_backoff() -> None:
    timers, _ = timers_of(machine_with(due=returning(0), pass_time=returning(None)))
    fire(timers, 0)
    time, intervals = SECOND, []
    for _ in range(6):
        fire(timers, time)
        intervals.append(timers.next_batch_at() - time)
        time += intervals[-1]
    assert intervals == [SECOND, 2 * SECOND, 4 * SECOND, 8 * SECOND, *[BACKOFF_MAX_US] * 2]


@pytest.mark.parametrize("has_batch", [False, True])
def test_command_that_replaces_a_failing_timer_ends_the_backoff(has_batch: bool) -> None:
    alarm = type("Stuck", (Alarm,), {"pass_time": returning(None)})()
    alarm.at = 0
    timers, _ = timers_of(alarm)
    for time in (0, 60 * SECOND):
        fire(timers, time)
    alarm.at = 61 * SECOND
    if has_batch:
        fire(timers, 60 * SECOND)
    assert (timers.next_batch_at(), timers.errors()) == (61 * SECOND, {})


def advance_by(step: int) -> Callable[[Any, Stamp], None]:
    return lambda self, _at: setattr(self, "at", self.at + step)


def test_periodic_timer_that_is_catching_up_does_not_count_as_failing() -> None:
    alarm = type("Periodic", (Alarm,), {"pass_time": advance_by(SECOND)})()
    alarm.at = 0
    timers, _ = timers_of(alarm)
    for time in (60 * SECOND, 61 * SECOND):
        fire(timers, time)
    assert (timers.next_batch_at(), timers.errors()) == (2 * SECOND, {})


@pytest.mark.parametrize("pass_time", [raising(KeyError), returning(None), advance_by(60)])
def test_leader_backs_off_a_failing_timer_and_replicas_stay_consistent(
    pass_time: Callable[..., None],
) -> None:
    failing = type("Failing", (Alarm,), {"pass_time": pass_time})
    voters = frozenset(Voter(node, 100 + node) for node in (1, 2, 3))
    founding = Configuration(1, Quorums.majority(voters), feature=FEATURE)
    cluster = SteppedCluster(machines=lambda: {"alarm": failing()}, initial_configuration=founding)
    cluster.run(3)
    executor = cluster.replicas[set_alarm(cluster, 5)].executor
    before = executor.applied_through
    cluster.run(20)
    assert 5 < executor.applied_through - before < 12  # and not one for each of 200 heartbeats
    replicas = [replica.executor for replica in cluster.replicas.values()]
    assert {(each.digest(), *each.timer_errors()) for each in replicas} == {
        (executor.digest(), "alarm")
    }
