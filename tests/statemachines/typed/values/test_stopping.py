"""A query stops only at a scan of the state, only if it may, and leaves the state as it was."""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from contextvars import copy_context
from dataclasses import dataclass, field

import pytest

from paxos import typed
from paxos.core.errors import Interrupted
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.stopping import (
    ITEMS_PER_CHECK_MAX,
    STOP_REQUEST,
    StopPoints,
    StopRequest,
)
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.values.encoding import from_bytes

COUNT = 40
LOCK = threading.Lock()


@dataclass
class Item:
    tags: list[str]


@dataclass
class Shelf(typed.State):
    items: dict[int, Item] = field(default_factory=dict)
    numbers: dict[int, int] = field(default_factory=dict)
    counts: Counter[int] = field(default_factory=Counter)
    groups: defaultdict[int, list[int]] = field(default_factory=lambda: defaultdict(list))
    ordered: typed.SortedMap[int, Item] = field(default_factory=typed.SortedMap)
    listed: list[Item] = field(default_factory=list)
    by_tag = typed.Index("items", "tags")
    by_number = typed.Index("numbers")


@dataclass(frozen=True)
class Add(typed.Command[Shelf, int]):
    first: int

    def apply(self, shelf, at):
        for n in range(self.first, self.first + COUNT):
            shelf.items[n], shelf.ordered[n], shelf.numbers[n] = Item(["a"]), Item(["b"]), n
            shelf.counts[n] += 1
            shelf.groups[n].append(n)
            shelf.listed.append(Item([]))
        return sum(len(list(scan(shelf))) for scan in SCANS.values())


SCANS = {
    "keys": lambda s: s.items,
    "records": lambda s: s.items.values(),
    "items": lambda s: s.items.items(),
    "reversed": lambda s: reversed(s.items.values()),
    "lookups": lambda s: [s.items[n] for n in range(COUNT)],
    "copy": lambda s: dict(s.items),
    "plain values": lambda s: s.numbers.values(),
    "plain items": lambda s: s.numbers.items(),
    "counter": lambda s: s.counts.most_common(),
    "defaultdict": lambda s: s.groups.values(),
    "sorted map": lambda s: s.ordered.values(),
    "sorted map reversed": lambda s: s.ordered.scan(reverse=True),
    "list": lambda s: s.listed,
    "index scan": lambda s: s.by_number.scan(),
    "index find": lambda s: s.by_tag.find("a"),
    "index keys": lambda s: s.by_tag.find_keys(),
    "index page": lambda s: s.by_tag.page(limit=COUNT).items,
    "index counts": lambda s: s.by_number.counts(),
}


@dataclass(frozen=True)
class Scan(typed.Query[Shelf, int]):
    kind: str

    def answer(self, shelf):
        return len(list(SCANS[self.kind](shelf)))


@dataclass(frozen=True)
class Locked(typed.Query[Shelf, int]):
    def answer(self, shelf):
        with LOCK:
            return len(list(shelf.items))


@dataclass(frozen=True, slots=True)
class Declared(Locked, background=True):
    pass


@dataclass(frozen=True)
class Inline(Scan, background=False):
    pass


@dataclass(frozen=True)
class Retry(typed.Query[Shelf, int]):
    def answer(self, shelf):
        while True:
            try:
                return len(list(shelf.items))
            except BaseException:  # noqa: BLE001 - the mistake under test
                continue


@dataclass(frozen=True)
class Meddle(typed.Query[Shelf, None]):
    """It changes what it reads, which fails it, unless it stops first."""

    def answer(self, shelf):
        shelf.groups[-1].append(1)
        for item in (shelf.items[0], shelf.ordered[0], *shelf.listed):
            item.tags.append("changed")
        for scan in SCANS.values():
            list(scan(shelf))


class LateRequest(StopRequest):
    """It is set from a certain check on."""

    def __init__(self, checks=0):
        self._checks = checks

    @property
    def is_set(self):
        self._checks -= 1
        return self._checks < 0


def with_request(request, function, *arguments):
    context = copy_context()
    context.run(STOP_REQUEST.set, request)
    return context.run(function, *arguments)


def ask(machine, query, request):
    return from_bytes(with_request(request, machine.query, encode(query, Encoding.EXACT)))


def add(machine, first):
    return machine.apply(encode(Add(first), Encoding.EXACT), Stamp(1, first, 0))


@pytest.fixture
def machine():
    machine = typed.Machine(Shelf, Add, Scan, Locked, Declared, Inline, Retry, Meddle)
    add(machine, 0)
    return machine


@pytest.mark.parametrize("kind", SCANS)
def test_every_kind_of_scan_stops_midway(machine, kind):
    with pytest.raises(Interrupted):
        ask(machine, Scan(kind), LateRequest(3))
    assert ask(machine, Scan(kind), StopRequest()) == COUNT


@pytest.mark.parametrize("query", [Locked(), Inline("records")])
def test_query_that_may_not_move_runs_to_its_end(machine, query):
    request = LateRequest()
    assert (ask(machine, query, request), request.has_stopped) == (COUNT, False)


def test_declared_query_stops_and_releases_its_lock(machine):
    with pytest.raises(Interrupted):
        ask(machine, Declared(), LateRequest())
    assert not LOCK.locked()


def test_query_that_catches_the_exception_is_stopped_only_once(machine):
    request = LateRequest()
    assert (ask(machine, Retry(), request), request.has_stopped) == (COUNT, True)


def test_command_has_no_stop_points(machine):
    expected = add(machine._fork(), COUNT)
    ask(machine, Locked(), StopRequest())
    assert with_request(LateRequest(), add, machine, COUNT) == expected


def test_canceled_rehearsal_stops_at_a_scan():
    def migrate(shelf, at):
        for item in shelf.items.values():
            item.tags.clear()

    machine = typed.Machine(Shelf, Add, version=2, migrate=migrate)
    machine._switch_version(1)
    add(machine, 0)
    before = list(machine.snapshot())
    with pytest.raises(Interrupted):
        with_request(LateRequest(3), machine.rehearse, 2, Stamp(2, 0, 0))
    assert list(machine.snapshot()) == before


@pytest.mark.slow
@pytest.mark.gate
def test_stop_at_any_point_leaves_the_state_unchanged(machine):
    def after_next_command(machine):
        return add(machine, COUNT), list(machine.snapshot())

    expected, checks = after_next_command(machine._fork()), 0
    while True:
        copy, request = machine._fork(), LateRequest(checks)
        with pytest.raises((Interrupted, CommandFailed)):
            ask(copy, Meddle(), request)
        assert after_next_command(copy) == expected, checks
        if not request.has_stopped:
            break
        checks += 1
    assert checks > 100


def test_long_scan_stops_within_one_batch():
    request = StopRequest()
    items = StopPoints(request, lambda: True).between(iter(range(10_000)), 10_000)
    seen = [next(items) for _ in range(5_000)]
    request.is_set = True
    with pytest.raises(Interrupted):
        seen.extend(items)
    assert seen == list(range(len(seen)))
    assert len(seen) <= 5_000 + ITEMS_PER_CHECK_MAX


def test_mistaken_declarations_are_refused():
    @dataclass
    class Plain:
        count: int = 0

    @dataclass(frozen=True)
    class Export(typed.Query[Plain, int], background=True):
        def answer(self, state):
            return state.count

    class Subclass(typed.Machine):
        pass

    with pytest.raises(TypeError, match=r"Export needs a state .* from typed\.State"):
        typed.Machine(Plain, Export)
    with pytest.raises(TypeError, match="background_rehearsal=True needs a state"):
        typed.Machine(Plain, background_rehearsal=True)
    with pytest.raises(TypeError, match="instead of its subclass"):
        Subclass(Shelf, Declared)
    with pytest.raises(TypeError, match="Slow is a command"):
        type("Slow", (Add,), {}, background=True)
    with pytest.raises(TypeError, match="not 'no'"):
        type("Slow", (Scan,), {}, background="no")
