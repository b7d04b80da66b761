"""A machine that stores times with zones."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import paxos
from paxos import Stamp, typed
from paxos.tasks import task
from statemachines.typed.requests.base import Encoding, decode_request_result, encode
from statemachines.typed.values.encoding import from_bytes
from statemachines.typed.values.switches import Switched
from tests.upgrade.old_schemas import at_level

BERLIN = ZoneInfo("Europe/Berlin")


FRIDAY = datetime(2026, 3, 27, 12, tzinfo=BERLIN)  # summer time begins on Sunday


TWO_DAYS = timedelta(days=2)


class TooLate(paxos.CommandFailed):
    def __init__(self, when):
        super().__init__("too late")
        self.when = when


@task
def remind(when: datetime, others: list[datetime]) -> datetime:
    assert [each.tzinfo for each in (when, *others)] == [BERLIN, UTC, BERLIN]
    return when


@dataclass
class Visit:
    when: datetime


@dataclass
class Diary(typed.State):
    last: datetime | None = None
    times: list[datetime] = field(default_factory=list)
    visits: dict[str, Visit] = field(default_factory=dict)
    keys: typed.SortedMap[datetime, int] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class Note(typed.Command[Diary, datetime]):
    when: datetime

    def apply(self, diary, at):
        diary.last, diary.visits["a"] = self.when, Visit(self.when)
        diary.times.append(self.when)
        diary.keys[self.when] = diary.keys.get(self.when, 0) + 1
        return self.when


@dataclass(frozen=True)
class Postpone(typed.Command[Diary, list[str]]):
    def apply(self, diary, at):
        times = diary.last, diary.times[0], diary.visits["a"].when, diary.keys.first()[0]
        return [(each + TWO_DAYS).isoformat() for each in times]


@dataclass(frozen=True)
class Remind(typed.Command[Diary, None]):
    def apply(self, diary, at):
        remind.options(deadline=FRIDAY.replace(year=2100)).enqueue(diary.last, [at.now, FRIDAY])


@dataclass(frozen=True)
class Local(typed.Query[Diary, datetime]):
    is_late: bool = False

    def answer(self, diary):
        if self.is_late:
            raise TooLate(FRIDAY)
        return FRIDAY


def make_machine(level=12):
    return at_level(typed.Machine(Diary, Note, Postpone, Remind, Local), level)


def apply(machine, data):
    at = Stamp(1, 0, 0)
    at.feature = 9
    return machine.apply(data, at)


def submit(machine, command):
    return decode_request_result(command, apply(machine, encode(command, Encoding.EXACT)))


def decode_like_0_8(data):
    with Switched(old_values=True, old_lookups=True):
        return from_bytes(data)


def restored(machine):
    other = make_machine()
    other.restore(machine.snapshot())
    assert list(other.snapshot()) == list(machine.snapshot())
    return other
