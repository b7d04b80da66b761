"""A datetime keeps its zone from feature level 10 on, and release 0.8.0 can decode what it gets."""

import copy
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

import paxos
from paxos import typed
from statemachines.common.requests import RequestInvalid
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.values import zones
from statemachines.typed.values.encoding import to_bytes
from tests.statemachines.typed.values.diary import (
    BERLIN,
    FRIDAY,
    Diary,
    Local,
    Note,
    Postpone,
    Remind,
    TooLate,
    apply,
    decode_like_0_8,
    make_machine,
    remind,
    restored,
    submit,
)
from tests.waiting import wait_until

SUNDAY = "2026-03-29T12:00:00+02:00"


class Seasonal(tzinfo):
    def utcoffset(self, value):
        return value and timedelta(hours=value.month > 3)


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


@pytest.mark.parametrize("level", [9, 12])
@pytest.mark.parametrize("marker", [{}, {"\0": None}], ids=["format 1", "format 2"])
def test_client_of_release_0_8_can_decode_its_results(level, marker):
    machine = make_machine(level)
    assert decode_like_0_8(machine.query(to_bytes(("Local", marker)))) == FRIDAY
    if level == 12:
        assert (
            decode_like_0_8(apply(machine, to_bytes(("Note", marker | {"when": FRIDAY})))) == FRIDAY
        )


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
