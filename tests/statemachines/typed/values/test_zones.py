"""A datetime keeps its zone from feature level 10 on, and release 0.8.0 can decode what it gets."""

import copy
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

import paxos
from paxos import Stamp, typed
from paxos.tasks import task
from statemachines.common.requests import RequestInvalid
from statemachines.typed.requests.base import Encoding, decode_request_result, encode
from statemachines.typed.values import zones
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.level import LoweredLevel
from tests.waiting import wait_until

BERLIN = ZoneInfo("Europe/Berlin")
FRIDAY = datetime(2026, 3, 27, 12, tzinfo=BERLIN)  # summer time begins on Sunday
SUNDAY = "2026-03-29T12:00:00+02:00"
REPEATED_HOUR = datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)
TWO_DAYS = timedelta(days=2)


class Seasonal(tzinfo):
    def utcoffset(self, value):
        return value and timedelta(hours=value.month > 3)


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


def make_machine(level=10):
    return at_level(typed.Machine(Diary, Note, Postpone, Remind, Local), level)


def at_level(machine, level):
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True, level))
    return machine


def apply(machine, data):
    at = Stamp(1, 0, 0)
    at.feature = 9
    return machine.apply(data, at)


def submit(machine, command):
    return decode_request_result(command, apply(machine, encode(command, Encoding.EXACT)))


def decode_like_0_8(data):
    with LoweredLevel(9):
        return from_bytes(data)


def restored(machine):
    other = make_machine()
    other.restore(machine.snapshot())
    assert list(other.snapshot()) == list(machine.snapshot())
    return other


def test_zone_survives_the_request_the_state_a_restore_and_the_result():
    machine = make_machine()
    assert submit(machine, Note(FRIDAY)).tzinfo is BERLIN
    assert submit(machine, Postpone()) == submit(restored(machine), Postpone()) == [SUNDAY] * 4


@pytest.mark.parametrize(
    "zone",
    [None, UTC, timezone(timedelta(hours=1)), timezone(timedelta(0), "GMT"), ZoneInfo("UTC")],
)
def test_every_standard_kind_of_zone_comes_back_exactly(zone):
    when = FRIDAY.replace(tzinfo=zone)
    assert repr(submit(make_machine(), Note(when))) == repr(when)


def test_zone_without_a_key_is_refused_with_the_fix():
    with pytest.raises(RequestInvalid, match=r"Seasonal without a key.*ZoneInfo"):
        encode(Note(FRIDAY.replace(tzinfo=Seasonal())), Encoding.EXACT)
    with pytest.raises(typed.StateError, match=r"Diary.last: .*Seasonal without a key"):
        make_machine().state = Diary(FRIDAY.replace(tzinfo=Seasonal()))


def test_level_9_stores_and_returns_offsets_like_release_0_8():
    new, old = make_machine(9), make_machine(9)
    request = encode(Note(FRIDAY), Encoding.EXACT)
    name, fields = decode_like_0_8(request)
    assert apply(new, request) == apply(old, to_bytes((name, fields | {"\0": None})))
    assert list(new.snapshot()) == list(old.snapshot())
    assert submit(new, Postpone()) == ["2026-03-29T12:00:00+01:00"] * 4


@pytest.mark.parametrize("level", [9, 10])
@pytest.mark.parametrize("marker", [{}, {"\0": None}], ids=["format 1", "format 2"])
def test_client_of_release_0_8_can_decode_its_results(level, marker):
    machine = make_machine(level)
    assert decode_like_0_8(machine.query(to_bytes(("Local", marker)))) == FRIDAY
    if level == 10:
        assert (
            decode_like_0_8(apply(machine, to_bytes(("Note", marker | {"when": FRIDAY})))) == FRIDAY
        )


def test_keys_in_a_repeated_hour_stay_apart_and_keep_their_zone():
    machine = make_machine(9)
    submit(machine, Note(REPEATED_HOUR.replace(fold=1)))
    at_level(machine, 10)
    for fold in (0, 1, 0):
        submit(machine, Note(REPEATED_HOUR.replace(fold=fold)))
    for each in (machine, restored(machine)):
        assert list(each.state.keys.values()) == [2, 2]
        assert submit(each, Postpone())[-1] == "2026-10-27T02:30:00+01:00"


@pytest.fixture(params=[None, "Asia/Tokyo"], ids=["missing", "other rules"])
def change_host(request, monkeypatch):
    """Return a function that replaces the host's rules for every zone."""

    def change():
        monkeypatch.setattr(
            zones, "_load_rules", lambda key: request.param and ZoneInfo(request.param)
        )
        zones._warn_once.cache_clear()

    return change


def test_host_without_the_rules_stores_the_same_bytes_and_refuses_arithmetic(change_host, caplog):
    good, bad, request = make_machine(), make_machine(), encode(Note(FRIDAY), Encoding.EXACT)
    expected = apply(good, request), list(good.snapshot())
    change_host()
    assert (apply(bad, request), list(restored(bad).snapshot())) == expected
    assert copy.deepcopy(bad.state.last).astimezone(BERLIN) == bad.state.last == FRIDAY
    assert "Europe/Berlin" in caplog.text
    with pytest.raises(ValueError, match=r"lacks the time zone Europe/Berlin.*same tzdata"):
        submit(bad, Postpone())


@pytest.mark.parametrize("text", ["Z../../x\0000", "Q\0000", "ZUTC\0001", "ZUTC\0", "ZUTC"])
def test_request_with_malformed_zones_is_rejected(text):
    with pytest.raises(paxos.CommandFailed, match="do not know this request"):
        apply(make_machine(), to_bytes(("Note", {"\0": text, "when": FRIDAY.astimezone(UTC)})))


def test_default_with_a_zone_keeps_its_schema_and_is_reported_in_the_state():
    def define(default):
        @dataclass
        class Opening(typed.State):
            since: datetime = default

        @dataclass(frozen=True)
        class Open(typed.Command[Opening, datetime]):
            when: datetime = default

            def apply(self, state, at):
                return self.when

        return typed.Machine(Opening, Open), Open

    with pytest.warns(RuntimeWarning, match=r"Opening.since has a default whose time zone"):
        zoned, command = define(FRIDAY)
    fixed, _ = define(zones.without_zones(FRIDAY))
    assert zoned.describe() == fixed.describe()
    assert repr(zoned.state) == repr(fixed.state)
    assert submit(zoned, command()).tzinfo is BERLIN


def test_plain_state_is_the_same_at_level_10_whether_it_was_replayed_or_restored():
    @dataclass
    class Plain:
        last: datetime | None = None

    @dataclass(frozen=True)
    class Set(typed.Command[Plain, None]):
        def apply(self, state, at):
            state.last = FRIDAY

    replayed, other = (at_level(typed.Machine(Plain, Set), 9) for _ in range(2))
    submit(replayed, Set())
    other.restore(replayed.snapshot())
    assert list(at_level(replayed, 10).snapshot()) == list(at_level(other, 10).snapshot())
    submit(replayed, Set())
    other.restore(replayed.snapshot())
    assert other.state.last.tzinfo is BERLIN


def test_plain_state_with_a_zone_without_a_key_can_still_be_snapshotted():
    @dataclass
    class Plain:
        times: frozenset[datetime] = frozenset()

    machine, other = typed.Machine(Plain), typed.Machine(Plain)
    machine.state.times = frozenset([FRIDAY.replace(tzinfo=Seasonal())])
    other.restore(machine.snapshot())
    assert other.state == machine.state
    assert list(other.snapshot()) == list(machine.snapshot())


def test_task_payload_and_result_have_offsets_for_a_worker_of_release_0_8():
    spec = remind.call(FRIDAY, [FRIDAY.astimezone(UTC), FRIDAY]).spec
    assert decode_like_0_8(spec.payload) == {"when": FRIDAY, "others": (FRIDAY, FRIDAY)}
    assert decode_like_0_8(remind._encode_result(FRIDAY)[0]) == FRIDAY


@pytest.mark.slow
def test_zone_reaches_tasks_their_results_and_rejections():
    machines = {"diary": lambda: typed.Machine(Diary, Note, Remind, Local)}
    with paxos.blocking.open_local(machines, builtins=True) as client, client.tasks.worker(remind):
        diary = typed.BlockingClient(client, "diary")
        diary.submit(Note(FRIDAY))
        assert diary.read(Local()).tzinfo is BERLIN
        with pytest.raises(TooLate) as caught:
            diary.read(Local(is_late=True))
        assert caught.value.when.tzinfo is BERLIN
        submitted = client.tasks.submit(remind, FRIDAY, [FRIDAY.astimezone(UTC), FRIDAY])
        assert submitted.result().tzinfo is BERLIN
        diary.submit(Remind())
        wait_until(lambda: len(client.tasks.list()) == 2, "the task is relayed")
        for each in client.tasks.list():
            assert client.tasks.handle(remind, each.id).result().tzinfo is BERLIN
