"""A ``MemoryError`` at any call during a read leaves the state as it was."""

import sys
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import CO_GENERATOR
from itertools import count

import pytest

import paxos
from paxos import typed
from statemachines.typed.requests.base import Encoding, encode


@dataclass
class Order:
    email: str
    tags: list[str]

    def __repr__(self) -> str:  # the generated one has global state, which a fault would corrupt
        return f"{self.email} {self.tags}"


@dataclass
class Shop(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)
    ranks: typed.SortedMap[int, list[int]] = field(default_factory=typed.SortedMap)
    notes: list[str] = field(default_factory=list)
    by_tag = typed.Index("orders", "tags", "email")

    def describe(self) -> str:
        tagged = self.by_tag.page("gift", limit=9).items
        return repr((tagged, list(self.orders.items()), list(self.ranks.items()), self.notes))


@dataclass(frozen=True)
class Place(typed.Command[Shop, str]):
    def apply(self, state, at):
        state.orders[at.slot] = Order(f"{at.slot}@example.org", ["gift"])
        state.orders[1].tags.append(str(at.slot))
        state.ranks[-at.slot] = [at.slot]
        state.notes.append("placed")
        return state.describe()


@dataclass(frozen=True)
class Report(typed.Query[Shop, str]):
    is_careless: bool

    def answer(self, state):
        text = state.describe()
        if self.is_careless:
            state.orders[1].tags.clear()
            state.notes.clear()
        return text


def place(machine, slot):
    result = machine.apply(encode(Place(), Encoding.EXACT), paxos.Stamp(slot, 0, 0))
    return result, machine._paxos_take_effect(), list(machine.snapshot())


def read_with_fault(machine, query, failing_call):
    """Return whether the query has made that many calls."""
    calls = count()

    def fail(frame, event, _):
        # An exception in a generator that is being closed cannot be raised.
        is_call = event in ("call", "c_call") and not frame.f_code.co_flags & CO_GENERATOR
        if is_call and next(calls) == failing_call:
            raise MemoryError

    with suppress(MemoryError, paxos.CommandFailed, typed.StateError):
        try:
            sys.setprofile(fail)
            machine.query(query)
        finally:
            sys.setprofile(None)
    return next(calls) > failing_call


@pytest.mark.slow
@pytest.mark.parametrize("is_careless", [False, True])
def test_next_command_is_unaffected_wherever_a_read_fails(is_careless):
    machine = typed.Machine(Shop, Place, Report)
    place(machine, 1)
    *_, snapshot = place(machine, 2)
    expected, query = place(machine, 3), encode(Report(is_careless), Encoding.EXACT)
    for failing_call in count():
        machine.restore(snapshot)
        if not read_with_fault(machine, query, failing_call):
            break
        assert place(machine, 3) == expected, failing_call
    assert failing_call > 50
