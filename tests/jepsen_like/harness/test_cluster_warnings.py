"""Findings that warn: a timer that stays due, and a migration that drops records."""

from dataclasses import dataclass, field

import pytest
from hypothesis import strategies as st

import paxos
from jepsen_like.harness import ClusterTest, ClusterTestWarning
from jepsen_like.harness.cluster_warnings import defer_warnings
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, Scenario
from jepsen_like.harness.subject import MachineUnderTest
from paxos import typed
from tests.jepsen_like.harness import planted


def alarm(reschedule):
    class Alarm(planted.Counter):
        def apply(self, command, at):
            self.total = at.time + 60_000_000
            return b""

        def due(self):
            return self.total or None

        def pass_time(self, at):
            self.total = reschedule(self.total, at.time)

    return Alarm


ONE_COMMAND = Scenario(1, 1, (Ask(1, b"set"),))


@pytest.mark.parametrize("reschedule", [lambda due, now: due, lambda due, now: due - 1])
def test_timer_that_stays_due_is_a_warning(reschedule):
    test = ClusterTest(alarm(reschedule), st.just(b"set"), elsewhere=False)
    test.options = Options(replay=ONE_COMMAND.token())
    with (
        pytest.warns(ClusterTestWarning, match=r"pass_time\(\) of Alarm left due\(\) in the past"),
        defer_warnings(),
    ):
        test.run()


@pytest.mark.parametrize("reschedule", [lambda due, now: 0, lambda due, now: due + 100_000])
def test_timer_that_ends_or_advances_is_not_stuck(reschedule):
    tally = run_scenario(ONE_COMMAND, MachineUnderTest(alarm(reschedule))).tally
    assert tally.timers
    assert tally.stuck_timer == ""


@dataclass
class Crm(typed.State):
    points: dict[str, int] = field(default_factory=lambda: {"Ann": 9, "ann": 1})


@dataclass(frozen=True)
class Award(typed.Command[Crm, None]):
    name: str

    def apply(self, crm: Crm, at: paxos.Stamp) -> None:
        crm.points[self.name] = 1


def deployed():
    return typed.Machine(Crm, Award)


def lower_case(old: Crm, at: paxos.Stamp) -> Crm:
    return Crm({name.lower(): points for name, points in old.points.items()})


def lower_cased():
    return typed.Machine(Crm, Award, version=2, previous=deployed(), migrate=lower_case)


@pytest.mark.slow
def test_migration_that_drops_records_is_one_warning():
    test = ClusterTest(lower_cased, upgrade_from=deployed, elsewhere=False, faults=())
    test.options = Options(seed=1, budget=Budget(examples=6))
    with (
        pytest.warns(ClusterTestWarning, match="Crm.points loses items") as caught,
        defer_warnings(),
    ):
        test.run()
    # In its first run in a process, Hypothesis warns about its own call of `register_random`.
    assert len([each for each in caught if "register_random" not in str(each.message)]) == 1
