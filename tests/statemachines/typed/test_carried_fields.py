"""``carry_over`` keeps every value, or says which one it would lose."""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from types import SimpleNamespace
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest

from paxos import Stamp, typed
from statemachines.typed.interface import rehearsal_warnings

AUTUMN = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


def define():
    """Return new classes with the same content, as a copy of a module has."""

    class Color(Enum):
        RED = 1

    class Point(NamedTuple):
        x: int

    class Model(pydantic.BaseModel):
        set_one: int = 1
        unset_list: list[int] = []

    @dataclass
    class Row:
        price: Decimal
        at: datetime
        color: Color | None
        extra: Any
        model: Model
        points: deque[Point]
        huge: int
        counts: Counter[str]

    @dataclass
    class State(typed.State):
        rows: dict[int, Row] = field(default_factory=dict)
        ordered: typed.SortedMap[str, Point] = field(default_factory=typed.SortedMap)
        by_point: dict[Point, int] = field(default_factory=dict)
        groups: defaultdict[str, list[Point]] = field(default_factory=lambda: defaultdict(list))
        points: list[Point] = field(default_factory=list)
        colors: set[Color] = field(default_factory=set)
        last: Point | None = None
        total: int = 0

    model = Model(set_one=1)
    model.unset_list.append(2)
    row = Row(
        Decimal("1.50"),
        AUTUMN,
        Color.RED,
        {"a": [1.0]},
        model,
        deque([Point(1)]),
        2**80,
        Counter("aab"),
    )
    state = State(
        {1: row},
        typed.SortedMap({"a": Point(2)}),
        {Point(3): 4},
        points=[Point(5)],
        colors={Color.RED},
        last=Point(6),
        total=7,
    )
    state.groups["g"].append(Point(8))
    return SimpleNamespace(cls=State, state=state)


@pytest.mark.parametrize("is_copy", [False, True])
def test_equal_classes_get_the_same_snapshot(is_copy):
    old = define()
    new = define() if is_copy else old
    machine = typed.Machine(
        new.cls,
        version=2,
        previous=(previous := typed.Machine(old.cls)),
        migrate=lambda state, at: typed.carry_over(state, new.cls),
    )
    machine.adopt(1, previous.common_schema(1, [previous.describe()], b"", True))
    machine.state = old.state
    before = b"".join(machine.snapshot())
    assert b"".join(machine.rehearse(2, Stamp(1, 0, 0))) == before
    assert rehearsal_warnings(machine) == []
    assert typed.carry_over(old.state, new.cls) == new.state


def shop(*fields, extra=()):
    order = make_dataclass("Order", fields)
    orders = "orders", dict[int, order], field(default_factory=dict)
    return make_dataclass("Shop", [orders, *extra], bases=(typed.State,)), order


def test_removed_field_must_be_named():
    old, order = shop(("id", int), ("note", str, ""), extra=[("legacy", int, 0), ("note", str, "")])
    new, new_order = shop(("id", int), extra=[("note", str, "")])
    state = old({1: order(1, "gift")}, 5, "open")
    with pytest.raises(typed.StateError, match=r"field orders.note was removed"):
        typed.carry_over(state, new, without=["legacy"])
    with pytest.raises(typed.StateError, match=r"field legacy was removed"):
        typed.carry_over(state, new, without=["orders.note"])
    assert typed.carry_over(state, new, without=["legacy", "orders.note"]) == new(
        {1: new_order(1)}, "open"
    )


def test_retyped_field_is_left_to_the_migration():
    old, order = shop(("id", int))
    new, _ = shop(("id", str))
    with pytest.raises(typed.StateError, match="from int to str"):
        typed.carry_over(old({1: order(1)}), new)
    assert typed.carry_over(old({1: order(1)}), new, without=["orders"]) == new()


def test_wrong_arguments_name_the_fix():
    cls, _ = shop(("id", int))
    with pytest.raises(TypeError, match=r"without=\['note'\]"):
        typed.carry_over(cls(), cls, without="note")
    with pytest.raises(TypeError, match="the new class"):
        typed.carry_over(cls, cls())


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (("days", int | None, None), ("days", int, 30)),
        (("fee", int, 0), ("fee", Decimal, Decimal(5))),
        (("shared", bool, False), ("is_shared", bool, True)),
    ],
    ids=lambda each: each[0],
)
def test_value_at_its_old_default_is_not_replaced(before, after):
    old, order = shop(before)
    with pytest.raises(typed.StateError, match=f"orders.{before[0]}"):
        typed.carry_over(old({1: order()}), shop(after)[0])


def test_keys_that_become_equal_are_refused():
    def stock(*fields):
        key = make_dataclass("Key", fields, frozen=True)
        return make_dataclass(
            "Stock", [("counts", dict[key, int], field(default_factory=dict))]
        ), key

    old, key = stock(("name", str), ("size", str))
    state = old({key("a", "S"): 1, key("a", "M"): 2})
    with pytest.raises(typed.StateError, match="become equal"):
        typed.carry_over(state, stock(("name", str))[0], without=["counts.size"])


@dataclass
class AuthorV1:
    name: str
    ip: str = ""
    pinned: "CommentV1 | None" = None


@dataclass
class CommentV1:
    author: AuthorV1
    replies: "dict[int, list[CommentV1 | AuthorV1]]" = field(default_factory=dict)
    ip: str = ""


@dataclass
class Author:
    name: str
    pinned: "Comment | None" = None


@dataclass
class Comment:
    author: Author
    replies: "dict[int, list[Comment | Author]]" = field(default_factory=dict)


# A union stores the name of each record.
AuthorV1.__name__, CommentV1.__name__ = "Author", "Comment"


def forum(comment, author, **extra):
    thread = comment(author("ann", **extra), **extra)
    for _ in range(5):
        replies = {1: [thread, author("cy", **extra)]}
        thread = comment(author("bob", pinned=comment(author("di")), **extra), replies, **extra)
    threads = ("threads", dict[int, comment], field(default_factory=dict))
    return make_dataclass("Forum", [threads], bases=(typed.State,))({1: thread})


@pytest.mark.parametrize(
    "without",
    [["threads.ip", "threads.author.ip"], ["threads.author.pinned.ip", "threads.author.ip"]],
)
def test_entry_for_a_recursive_record_covers_every_depth(without):
    old, new = forum(CommentV1, AuthorV1, ip="10.0.0.1"), forum(Comment, Author)
    assert typed.carry_over(old, type(new), without=without) == new


@pytest.mark.parametrize("without", [["threads.ip"], ["threads.author.ip"], ["other.ip"]])
def test_entry_for_a_recursive_record_does_not_cover_another_class(without):
    old, new = forum(CommentV1, AuthorV1, ip="10.0.0.1"), forum(Comment, Author)
    with pytest.raises(typed.StateError, match=r"\.ip was removed"):
        typed.carry_over(old, type(new), without=without)
