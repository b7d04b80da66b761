"""Sets from the state and from a request iterate in one order, and are real sets otherwise."""

import copy
import enum
import json
import operator
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import Stamp, typed
from statemachines.typed.codec.ordered_sets import OrderedFrozenSet, OrderedSet
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore

NAMES = [f"agent {letter}" for letter in "abcdefghijkl"]


@dataclass(frozen=True)
class Team:
    members: frozenset[str] = frozenset(NAMES)


class Profile(pydantic.BaseModel):
    roles: set[str] = pydantic.Field(default_factory=lambda: set(NAMES))


@dataclass
class Desk(typed.State):
    agents: set[str] = field(default_factory=lambda: set(NAMES))
    frozen: frozenset[str] = frozenset(NAMES)
    teams: list[Team] = field(default_factory=lambda: [Team()])
    by_members: dict[frozenset[str], int] = field(default_factory=lambda: {frozenset(NAMES): 1})
    profiles: dict[str, Profile] = field(default_factory=lambda: {"a": Profile()})
    groups: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    nested: dict[str, defaultdict[str, set[str]]] = field(
        default_factory=lambda: {"a": defaultdict(set)}
    )


def new_store():
    return ObjectStore(StateLayout(Desk), Desk())


def filled(items):
    items.update(reversed(NAMES))
    return items


SOURCES = {
    "set": lambda desk: desk.agents,
    "frozenset": lambda desk: desk.frozen,
    "default of a record": lambda desk: desk.teams[0].members,
    "key": lambda desk: next(iter(desk.by_members)),
    "model": lambda desk: desk.profiles["a"].roles,
    "missing key": lambda desk: filled(desk.groups["new"]),
    "nested missing key": lambda desk: filled(desk.nested["a"]["new"]),
}


@pytest.mark.parametrize("source", SOURCES.values(), ids=SOURCES)
def test_set_of_the_state_and_what_derives_from_it_are_sorted(source):
    def check(desk):
        items = source(desk)
        builtin = items.__class__(NAMES)
        for each in (
            *(items, items | {NAMES[3]}, items & builtin, items - {"x"}, items ^ set()),
            *(builtin | items, builtin & items, items.union(NAMES), items.difference("x")),
            *(items.intersection(NAMES), items.symmetric_difference(()), items.copy()),
            *(copy.copy(items), copy.deepcopy(items)),
        ):
            assert list(each) == [*each] == list(dict.fromkeys(each)) == NAMES
            assert min(each, key=len) == NAMES[0]
            assert repr(NAMES)[1:-1] in str(each)

    store = new_store()
    store.write(check)
    ObjectStore.restore(store.layout, store.snapshot()).write(check)


@pytest.mark.parametrize("name", ["agents", "frozen"])
def test_ordered_set_passes_for_a_built_in_one(name):
    def check(desk):
        items, builtin = getattr(desk, name), getattr(Desk(), name)
        kind = type(builtin)
        assert isinstance(items, kind)
        assert items == builtin == asdict(Team(items))["members"]
        assert eval(repr(items)) == builtin
        assert repr(items - items) == repr(kind())
        assert {items: 1}[builtin] if kind is frozenset else items.__hash__ is None
        adapter = pydantic.TypeAdapter(kind[str])
        assert adapter.validate_python(items, strict=True) == adapter.dump_python(items) == builtin
        assert json.loads(adapter.dump_json(items)) == NAMES
        with pytest.raises(TypeError, match=f"type {kind.__name__} is not JSON serializable"):
            json.dumps(items)
        with pytest.raises(TypeError, match=rf"for \|: '{kind.__name__}' and 'list'"):
            items | []
        assert [each for each in dir(type(items)) if each[0] != "_"] == [
            each for each in dir(kind) if each[0] != "_"
        ]

    new_store().write(check)


CHANGES = ["add", "discard", "pop", "clear", "update", "ior", "ixor", "isub", "iand"]


@given(st.lists(st.tuples(st.sampled_from(CHANGES), st.sets(st.integers(0, 20), min_size=1))))
def test_changes_have_the_effect_that_they_have_on_a_built_in_set(changes):
    ordered, model = OrderedSet(range(10)), set(range(10))
    for name, items in changes:
        if name == "pop" and model:
            assert ordered.pop() == min(model)
            model.remove(min(model))
        for each in (ordered, model) if name != "pop" else ():
            if name.startswith("i"):
                assert getattr(operator, name)(each, items) is each
            else:
                getattr(each, name)(*{"clear": (), "update": (items,)}.get(name, (min(items),)))
        assert list(ordered) == sorted(model)


def test_errors_are_those_of_a_built_in_set():
    items = OrderedSet("ab")
    with pytest.raises(RuntimeError, match="changed size during iteration"):
        [items.add(each * 2) for each in items]
    with pytest.raises(KeyError, match="pop from an empty set"):
        OrderedSet().pop()


def test_items_of_any_type_have_an_order_that_ignores_their_history():
    color = enum.IntEnum("color", {"RED": 5, "BLUE": 7})
    items = [
        *(None, True, 2, 2.5, float("inf"), Decimal("0.5"), "a", b"a", date(2020, 1, 1), *color),
        *(datetime(2020, 1, 1), datetime(2020, 1, 1, tzinfo=UTC), ("a", None), ("a", 1)),
        *(frozenset("ab"), frozenset("ac"), Team(), Team(frozenset("a"))),
    ]
    assert list(OrderedFrozenSet(items)) == list(OrderedFrozenSet(reversed(items)))
    assert list(OrderedFrozenSet(color)) == [color.BLUE, color.RED]


def test_set_is_changed_in_place_and_cannot_be_in_two_places():
    store = new_store()
    store.write(lambda desk: desk.agents.pop())
    assert list(store.state.agents) == NAMES[1:]
    with pytest.raises(typed.StateError, match="this set is also stored in"):
        store.write(lambda desk: desk.groups.update(a=desk.agents))
    with pytest.raises(typed.StateError, match="only by a command"):
        store.read(lambda desk: desk.agents.clear())


def test_plain_state_with_sets_keeps_built_in_ones_and_their_findings():
    @dataclass
    class Plain:
        tags: frozenset[str] = frozenset()

    @dataclass(frozen=True)
    class Tag(typed.Command[Plain, list[str]]):
        tags: frozenset[str]

        def apply(self, state, at):
            state.tags = self.tags
            return list(state.tags)

    with pytest.warns(RuntimeWarning, match="state.tags is a set"):
        machine = typed.Machine(Plain, Tag)
    machine.apply(typed.request_bytes(Tag(frozenset("a"))), Stamp(1, 0, 0))
    assert type(machine.state.tags) is frozenset
