"""A call encodes no record that it has only read, and no change of one goes unnoticed."""

import weakref
from dataclasses import dataclass, field
from itertools import islice

import pytest

from paxos import typed
from statemachines.typed.codec.stored import StoredForm
from tests.statemachines.typed.store.test_objects import Replica


@dataclass
class Part:
    size: int = 1


@dataclass
class Item:
    name: str = "a"
    count: int = 1
    tags: list[str] = field(default_factory=lambda: ["x", "y"])
    more_tags: list[str] = field(default_factory=list)
    fans: set[int] = field(default_factory=lambda: {1})
    prices: dict[str, int] = field(default_factory=lambda: {"a": 1})
    parts: list[Part] = field(default_factory=lambda: [Part()])
    named_parts: dict[str, Part] = field(default_factory=lambda: {"a": Part()})
    spare: Part | None = None
    fixed_parts: tuple[Part, ...] = ()


@dataclass
class Stock(typed.State):
    items: dict[int, Item] = field(default_factory=dict)


@pytest.fixture(scope="module")
def replica():
    replica = Replica(Stock)
    replica.machine.state = Stock({key: Item() for key in range(300)})
    return replica


def scan_and_run(source, position):
    def query(state):
        for key in state.items:
            item = state.items[key]
            if key == position:
                exec(source, {"item": item, "Part": Part})

    return query


each_change = pytest.mark.parametrize(
    "source",
    [
        "item.name = 'b'",
        "item.count = True",
        "item.other = 1",
        "del item.name; item.other = 'a'",
        "item.tags = tuple(item.tags)",
        "item.fans.clear(); item.fans.add(True)",
        "item.tags.reverse()",
        "item.more_tags.append(item.tags.pop())",
        "item.tags = iter(int, 1)",
        "item.fans.add(2)",
        "item.prices['b'] = item.prices.pop('a')",
        "item.prices['a'] = 2",
        "item.parts[0].size = 2",
        "item.parts.append(Part())",
        "item.parts[0] = None",
        "item.named_parts['b'] = item.named_parts.pop('a')",
        "item.named_parts['a'].size = 2",
        "item.spare = Part()",
    ],
)


@each_change
def test_row_does_not_match_after_a_change_of_any_part(source):
    form = StoredForm(Item)
    item, row = form.decode(form.encode(Item()))
    assert form.row_tests.matches(item, row)
    exec(source, {"item": item, "Part": Part})
    assert not form.row_tests.matches(item, row)
    assert not form.row_tests.matches_unused(item, row)


@each_change
@pytest.mark.parametrize("position", [0, 50, 299])
def test_long_querys_change_of_any_part_is_discarded(replica, source, position):
    replica.read(scan_and_run(source, position))
    assert replica.read(lambda state: vars(state.items[position]) == vars(Item())) == "True"


@pytest.mark.parametrize("change", [list.clear, list.reverse])
def test_short_query_is_refused_for_a_change(replica, change):
    with pytest.raises(typed.StateError, match=r"Stock\.items"):
        replica.read(lambda s: (s.items[1], change(s.items[2].tags)))


def test_long_query_may_assign_an_equal_value(replica):
    assert replica.read(scan_and_run("item.tags = [''.join(['x', '']), 'y']", 50)) == "None"


def test_long_query_that_changes_nothing_encodes_no_record(replica, monkeypatch):
    monkeypatch.setattr(StoredForm, "encode_many", lambda *_: pytest.fail("encoded"))
    assert replica.read(scan_and_run("", 0)) == "None"
    assert replica.read(lambda s: sum(each.count for each in s.items.values())) == "300"


@pytest.mark.parametrize(
    "get_part",
    [vars, lambda i: i.tags, lambda i: i.fans, lambda i: i.parts[0], lambda i: i.named_parts["a"]],
)
def test_long_query_keeps_only_the_record_of_which_it_holds_a_part(replica, get_part, monkeypatch):
    def query(state):
        references = [weakref.ref(state.items[key]) for key in range(50)]
        part = get_part(state.items[30])
        sum(each.count for each in state.items.values())
        return get_part(state.items[30]) is part, references[31]()

    monkeypatch.setattr(StoredForm, "encode_many", lambda *_: pytest.fail("encoded"))
    assert replica.read(query) == "(True, None)"


def test_command_that_only_makes_two_records_share_an_equal_part_is_refused(replica):
    with pytest.raises(typed.StateError, match="also stored"):
        replica.write(lambda s: setattr(s.items[1], "more_tags", s.items[2].more_tags))


@pytest.mark.parametrize(
    "get_part", [lambda i: i, vars, lambda i: i.tags, lambda i: i.named_parts["a"]]
)
def test_scan_of_values_keeps_the_record_of_which_the_query_holds_a_part(replica, get_part):
    def query(state):
        (part,) = (get_part(each) for n, each in enumerate(state.items.values()) if n == 150)
        return get_part(state.items[150]) is part

    assert replica.read(query) == "True"


def test_scan_of_values_keeps_the_records_that_the_query_has_changed(replica):
    def query(state):
        for position, each in enumerate(state.items.values()):
            each.count += position % 7 == 0
        return sum(each.count for each in state.items.values())

    assert replica.read(query) == "343"


def test_scans_and_lookups_in_turns_get_the_same_objects(replica):
    def query(state):
        scan, other = iter(state.items.values()), iter(state.items.values())
        for _ in range(200):
            next(scan)
        ahead = state.items[210]  # in the batch that the first scan is yielding
        return all(each is next(scan) for each in islice(other, 200, 210)), next(scan) is ahead

    assert replica.read(query) == "(True, True)"
