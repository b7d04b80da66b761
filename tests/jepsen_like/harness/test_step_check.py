"""``step=`` sees each command, timer and migration once, and cannot pass without being called."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import strategies as st

import paxos
from jepsen_like.harness import (
    ClusterTest,
    ClusterTestWarning,
    InsufficientCoverage,
    Migration,
    PropertyViolated,
    Timer,
    cluster_test,
)
from jepsen_like.harness.cluster_warnings import defer_warnings
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, PowerCut, Scenario, Upgrade
from jepsen_like.harness.step_check import StepCheck
from jepsen_like.harness.subject import MachineUnderTest
from paxos import typed
from paxos.testing.typed_requests import encode_request
from tests.jepsen_like.harness import planted, releases

HOUR_US = 3_600_000_000


@dataclass
class Seats(typed.State):
    holds: dict[str, list[int]] = field(default_factory=dict)

    def due(self) -> int | None:
        return min((ends[0] for ends in self.holds.values()), default=None)

    def pass_time(self, at: paxos.Stamp) -> None:
        self.holds.clear()  # the bug: it also ends the holds that are not due


@dataclass(frozen=True)
class Hold(typed.Command[Seats, int]):
    seat: str

    def apply(self, seats: Seats, at: paxos.Stamp) -> int:
        if not self.seat:
            raise paxos.CommandFailed("no such seat")
        seats.holds.setdefault(self.seat, []).append(at.time + len(self.seat) * HOUR_US)
        return len(seats.holds[self.seat])


@dataclass
class Counted(typed.State):
    count: int = 0


def seats() -> typed.Machine[Seats]:
    return typed.Machine(Seats, Hold)


def count_seats(old: Seats, at: paxos.Stamp) -> Counted:
    return Counted(len(old.holds))  # the bug: a seat may have several holds


def counted() -> typed.Machine[Counted]:
    return typed.Machine(Counted, version=2, previous=seats(), migrate=count_seats)


def holds(*names: str) -> tuple[Ask, ...]:
    return tuple(Ask(1, encode_request(Hold(name))) for name in names)


def run(check, steps, machine=seats, old=None):
    subject = MachineUnderTest(machine, None, False, old, (StepCheck(check),))
    return run_scenario(Scenario(3, 1, steps), subject)


def no_hold_ends_early(before: Seats, after: Seats, at: paxos.Stamp) -> None:
    for seat, ends in before.holds.items():
        assert seat in after.holds or ends[0] <= at.time, "ended early"


def keeps_the_total(before: Seats, after: Counted) -> bool:
    return after.count == sum(map(len, before.holds.values()))


def test_check_gets_each_step_once_with_copies_of_the_states():
    seen = []

    def record(before: Seats, event, result, after: Seats, at):
        seen.append((event, result, *(len(each.holds.get("a", ())) for each in (before, after))))
        assert at.time > 0

    assert run(record, (*holds("a", "", "a"), PowerCut())).text == ""
    assert seen == [(Hold("a"), 1, 0, 1), (Hold("a"), 2, 1, 2), (Timer(), None, 2, 0)]


def test_check_with_an_error_parameter_also_gets_failed_commands():
    seen = []
    run(lambda old, new, *, command, error: seen.append((command, str(error))), holds("", "a"))
    assert seen == [(Hold(""), "no such seat"), (Hold("a"), "None")]


def test_annotation_of_the_event_selects_the_steps():
    seen = []

    def record(before, after, event: Timer | Migration):
        seen.append(event)

    run(record, holds("a"))
    assert seen == [Timer()]


def test_check_of_a_hand_written_machine_cannot_change_it():
    seen = []

    def record(after, before, event):
        seen.append((before.total, event, after.total))
        before.total = after.total = 100

    assert run(record, (Ask(1, b"add"),) * 2, planted.Counter).text == ""
    assert seen == [(0, b"add", 1), (1, b"add", 2)]


def test_check_sees_only_the_migrations_of_the_upgrade():
    seen = []

    def record(before, after, event: Migration):
        seen.append((event, before.total, after.total))

    steps = (Ask(1, b"add"), Upgrade(1))
    assert run(record, steps, releases.Hundredths, releases.Tenths).text == ""
    assert seen == [(Migration(3), 10, 100)]


def test_migration_that_changes_the_total_is_reported_with_both_states():
    assert run(keeps_the_total, (*holds("a", "b"), Upgrade(1)), counted, seats).text == ""
    found = run(keeps_the_total, (*holds("a", "a"), Upgrade(1)), counted, seats)
    assert found.promise == "keeps_the_total holds for every step"
    for fact in ("the migration to version 2", "Seats(holds={'a': [", "Counted(count=1)"):
        assert fact in found.text


def test_pytest_fail_in_a_check_is_a_violation():
    assert "wrong" in run(lambda before, after: pytest.fail("wrong"), holds("a")).text


def test_missing_annotation_is_explained():
    assert "annotate the parameter as Seats" in run(lambda a, b: a.holds, holds("a")).text


async def asynchronous(before, after):
    pass


@pytest.mark.parametrize(
    "check", [lambda state: None, lambda a, b, now: None, lambda *a, **b: None, asynchronous, "f"]
)
def test_unusable_check_is_refused_at_once(check):
    with pytest.raises(TypeError, match="step="):
        cluster_test(seats, step=check)


HOLDS = st.sampled_from([Hold("a"), Hold("bb")])


def search(machine, commands=None, **arguments) -> ClusterTest:
    test = ClusterTest(machine, commands, elsewhere=False, faults=(), nodes_max=1, **arguments)
    test.options = Options(seed=1, budget=Budget(examples=10))
    return test


@pytest.mark.slow
def test_hold_that_ends_early_is_shrunk_and_replayed():
    test = search(seats, HOLDS, step=[lambda before, after: None, no_hold_ends_early])
    with pytest.raises(PropertyViolated, match=r"timers\s+of") as found:
        test.run()
    assert len(found.value.run.scenario.steps) == 2
    assert "ran out of time" not in str(found.value)
    test.options = Options(replay=found.value.run.scenario.token())
    with pytest.raises(PropertyViolated) as again:
        test.run()
    assert again.value.run.text == found.value.run.text


@pytest.mark.slow
@pytest.mark.usefixtures("no_shrinking")
def test_report_says_that_shrinking_ran_out_of_time():
    with pytest.raises(PropertyViolated, match="Shrinking ran out of time"):
        search(seats, HOLDS, step=no_hold_ends_early).run()


@pytest.mark.slow
def test_migration_check_without_a_migration_fails():
    with pytest.raises(InsufficientCoverage, match=r"keeps_the_total was never.*upgrade_from="):
        search(seats, step=keeps_the_total).run()


@pytest.mark.slow
def test_general_check_that_saw_no_migration_warns():
    with (
        pytest.warns(ClusterTestWarning, match="no migration was checked.*upgrade_from="),
        defer_warnings(),
    ):
        search(releases.Tenths, st.just(b"add"), step=lambda before, after: None).run()
