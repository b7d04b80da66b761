"""Feature level 9 stores the offset of a time, and not its zone."""

from dataclasses import dataclass
from datetime import datetime

from paxos import typed
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.values.encoding import to_bytes
from tests.statemachines.typed.values.diary import (
    BERLIN,
    FRIDAY,
    Note,
    Postpone,
    apply,
    decode_like_0_8,
    make_machine,
    restored,
    submit,
)
from tests.upgrade.old_schemas import at_level

REPEATED_HOUR = datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)


def test_level_9_stores_and_returns_offsets_like_release_0_8():
    new, old = make_machine(9), make_machine(9)
    request = encode(Note(FRIDAY), Encoding.EXACT)
    name, fields = decode_like_0_8(request)
    assert apply(new, request) == apply(old, to_bytes((name, fields | {"\0": None})))
    assert list(new.snapshot()) == list(old.snapshot())
    assert submit(new, Postpone()) == ["2026-03-29T12:00:00+01:00"] * 4


def test_keys_in_a_repeated_hour_stay_apart_and_keep_their_zone():
    machine = make_machine(9)
    submit(machine, Note(REPEATED_HOUR.replace(fold=1)))
    at_level(machine, 10)
    for fold in (0, 1, 0):
        submit(machine, Note(REPEATED_HOUR.replace(fold=fold)))
    for each in (machine, restored(machine)):
        assert list(each.state.keys.values()) == [2, 2]
        assert submit(each, Postpone())[-1] == "2026-10-27T02:30:00+01:00"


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
