"""Schemas of typed values, checked against the serializer on generated types and on known edits."""

from __future__ import annotations

import dataclasses
import json
import operator
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from functools import reduce
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from paxos import typed
from statemachines.typed.codec.serialization import Mismatch, form_of, from_bytes, to_bytes
from statemachines.typed.schema import (
    find_conflict,
    find_difference,
    intersect,
    schema_of,
    state_schema,
    validator,
)
from tests.statemachines.typed.typed_stock import Add


def record(name: str = "R", /, **fields: Any) -> type:
    """Make a frozen dataclass. Each field is an annotation, or a list of that and its default."""
    specs = [
        (key, each[0], field(default=each[1])) if type(each) is list else (key, each)
        for key, each in fields.items()
    ]
    return dataclasses.make_dataclass(name, specs, frozen=True, kw_only=True)


# --- generated types ------------------------------------------------------------------------------


class Type(NamedTuple):
    annotation: Any
    values: st.SearchStrategy[Any]
    defaults: tuple[Any, ...] = ()


def members(kind: Any) -> Type:
    return Type(kind, st.sampled_from(kind), tuple(kind))


AB, ABC, CD = Enum("AB", "a b"), Enum("ABC", "c b a"), Enum("CD", "c d")
zones = st.none() | st.timedeltas(timedelta(hours=-23), timedelta(hours=23)).map(timezone)
LEAVES = [
    Type(int, st.integers() | st.booleans(), (0, 1, True)),
    Type(str, st.sampled_from("abcd"), ("a", "b")),
    Type(None, st.none(), (None,)),
    Type(bool, st.booleans(), (False, True)),
    Type(float, st.floats(allow_nan=False) | st.integers(0, 1), (0, 0.0)),
    Type(Literal["a", 1], st.sampled_from(["a", 1]), ("a", 1)),
    Type(Literal["a", "b", None], st.sampled_from(["a", "b", None]), ("a", None)),
    Type(Literal[AB.a], st.just(AB.a), (AB.a,)),
    *map(members, (AB, ABC, CD, Flag("F", "a b"), Flag("G", "b c"))),
    Type(Decimal, st.decimals(allow_nan=False), (Decimal("1.0"), Decimal(1))),
    Type(UUID, st.uuids()),
    Type(date, st.dates()),
    Type(time, st.times(timezones=zones)),
    Type(datetime, st.datetimes(timezones=zones)),
    Type(timedelta, st.timedeltas()),
]


def build(choices: Any, depth: int = 2) -> Type:
    """Build a type from an iterator of integers, so that changing one integer is a small edit."""
    kind = next(choices) % 12 if depth else 0
    if kind < 2:
        return LEAVES[next(choices) % len(LEAVES)]
    parts = [build(choices, depth - 1) for _ in range(3)]
    a, b = parts[:2]
    some = st.lists(a.values, max_size=2)
    if kind < 5:
        chosen = parts[: 2 + next(choices) % 2]
        annotation = reduce(operator.or_, [Annotated[each.annotation, 0] for each in chosen])
        return Type(annotation, st.one_of([each.values for each in chosen]), a.defaults)
    if kind < 9:
        fields, values, required = {}, {}, {}
        for name, part in zip("xyz" if next(choices) % 4 else "yxz", parts, strict=True):
            mode = next(choices) % 4  # absent, required, or one of two defaults
            if mode > 1 and part.defaults:
                fields[name] = [part.annotation, part.defaults[mode % len(part.defaults)]]
                values[name] = st.just(fields[name][1]) | part.values
            elif mode:
                fields[name], values[name], required[name] = part.annotation, part.values, True
        made = record("RS"[next(choices) % 2], **fields)
        return Type(made, st.builds(made, **values), () if required else (made(),))
    return [
        Type(tuple[a.annotation, ...], some.map(tuple), ((),)),
        Type(tuple[a.annotation, b.annotation], st.tuples(a.values, b.values)),
        Type(list[a.annotation], some),
        Type(frozenset[a.annotation], st.frozensets(a.values, max_size=2), (frozenset(),)),
        Type(dict[a.annotation, b.annotation], st.dictionaries(a.values, b.values, max_size=2)),
    ][next(choices) % 5]


@st.composite
def edits(draw: Any) -> tuple[Type, Type]:
    """Draw a type, and the type after up to two edits."""
    choices = list(draw(st.binary(min_size=64, max_size=64)))
    unused = iter(choices)
    try:
        old = build(unused)
        used = len(choices) - len(list(unused))
        for _ in range(draw(st.integers(1, 2))):
            choices[draw(st.integers(0, used - 1))] = draw(st.integers(0, 255))
        new = build(iter(choices))
        form_of(old.annotation), form_of(new.annotation)
    except TypeError:  # such as a set of lists
        assume(False)
    return old, new


def meaning(value: Any) -> Any:
    """Describe a value without the names of its classes, which the format does not store."""
    if dataclasses.is_dataclass(value):
        return {name: meaning(each) for name, each in vars(value).items()}
    if isinstance(value, Flag):
        return "flags", sorted(member.name for member in value)
    if isinstance(value, Enum):
        return "member", value.name
    if isinstance(value, frozenset):
        return "set", len(value)
    if isinstance(value, dict):
        return ["dict", *map(meaning, value.items())]
    return list(map(meaning, value)) if isinstance(value, tuple | list) else repr(value)


def agree(a: Any, b: Any) -> bool:
    """Compare two meanings, except for fields that only one of them has."""
    if type(a) is type(b) is dict:
        return all(agree(a[name], b[name]) for name in a if name in b)
    if type(a) is type(b) is list:
        return len(a) == len(b) and all(map(agree, a, b))
    return a == b


def stored(each: Type) -> Any:
    return json.loads(json.dumps(schema_of(each.annotation)))


def encoded(each: Type, value: Any) -> Any:
    return from_bytes(to_bytes(form_of(each.annotation).pack(value)))


def decoded(each: Type, plain: Any) -> Any:
    try:
        return meaning(form_of(each.annotation).unpack(plain))
    except Mismatch:
        return None


def accepts(schema: Any, plain: Any) -> bool:
    try:
        validator(schema)(plain, "value")
    except Mismatch:
        return False
    return True


@pytest.mark.slow
@given(edits(), st.data())
def test_schema_functions_agree_with_the_serializer(pair: tuple[Type, Type], data: Any) -> None:
    old, new = pair
    before, after = stored(old), stored(new)
    both = intersect(before, after)
    assert json.dumps(both) == json.dumps(intersect(after, before))
    assert intersect(before, before) == before
    assert both is None or intersect(both, both) == both == intersect(both, before)
    assert find_conflict(before, before, "v") == find_difference(before, before, "v") == ""
    assert find_difference(before, after, "v") or json.dumps(before) == json.dumps(after)

    for value in data.draw(st.lists(old.values, min_size=3, max_size=3)):
        plain = encoded(old, value)
        again = form_of(old.annotation).unpack(plain)
        assert (again, type(again), meaning(again)) == (value, type(value), meaning(value))
        assert accepts(before, plain)
        read = decoded(new, plain)
        assert accepts(after, plain) == (read is not None)
        is_same = read is not None and agree(read, meaning(value))
        if both is not None and accepts(both, plain):
            assert is_same
        if not find_conflict(before, after, "v"):
            assert is_same
            assert accepts(both, plain)
        if not find_conflict(before, after, "v", allow_removals=True):
            assert is_same or read is None


# --- known edits ----------------------------------------------------------------------------------


def test_schema_of_previously_supported_types_is_unchanged() -> None:
    assert json.dumps(schema_of(Add)) == (
        '{"fields": {"name": ["str", null], "item": [{"fields": {"count": ["int", null],'
        ' "price": ["float", "cb3ff8000000000000"], "tags": [{"items": "str"}, "90"]}}, null]}}'
    )
    assert schema_of(tuple[bytes | None, bool]) == {"tuple": [{"optional": "bytes"}, "bool"]}


Card, Cash, Refund = record("Card", number=str), record("Cash", sum=int), record("Refund", sum=int)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (int, int | None),
        (int, float),
        (str, str | Decimal | AB),
        (Card, Card | Cash | None),
        (Cash | Refund, Cash | Refund | Card),
        (AB, ABC),
        (Literal["a"], Literal["a", "b"]),
        (Literal["a", 1], str | int),
        (tuple[int, int], list[int]),
        (record(x=int), record(x=[int, 1], y=[str, ""])),
        (record(x=[int, 1], y=int), record(y=int, x=[int, 1])),
    ],
)
def test_type_widening_is_a_compatible_schema_change(old: Any, new: Any) -> None:
    assert find_conflict(schema_of(old), schema_of(new), "v") == ""
    assert find_difference(schema_of(old), schema_of(new), "v")


@pytest.mark.parametrize(
    ("old", "new", "text", "is_removal"),
    [
        (record(x=int), record(x=str), "the type of v.x has changed from int to str", False),
        (int | None, str | None, "from int | None to str | None", False),
        (AB | int, str | int, "from enum(a, b) to str", False),
        (record(x=[int, 1]), record(x=[int, 2]), "the default of v.x has changed", False),
        (record(x=[int, 1]), record(x=int), "v.x no longer has a default", False),
        (record(), record(x=int), "v.x is new and has no default", False),
        (Card | Cash, Card | record(sum=int, x=int), "v.x is new and has no default", False),
        (Card | Cash, Card | Cash | Refund, "v stores record(sum) differently", False),
        (record(x=int, y=int), record(x=int), "v.y was removed or renamed", True),
        (list[ABC], list[AB], "v[] no longer has the member c", True),
        (Card | Cash, Card, "v no longer accepts record(sum)", True),
        (int | None, int, "v no longer accepts None", True),
        (Literal["a", "b"], Literal["a"], "v no longer accepts 'b'", True),
    ],
)
def test_schema_conflict_reports_its_cause(old: Any, new: Any, text: str, is_removal: bool) -> None:
    before, after = schema_of(old), schema_of(new)
    assert text in find_conflict(before, after, "v")
    assert (find_conflict(before, after, "v", allow_removals=True) == "") == is_removal


@pytest.mark.parametrize(
    ("a", "b", "both"),
    [
        (record(x=int), record(x=int, y=[int, 0]), record(x=int)),
        (record(x=[int, 1]), record(x=[int, 2]), record(x=int)),
        (float | None, int | str, int),
        (ABC, CD, Literal[CD.c]),
        (Card | Cash, Card | int, Card),
        (record(x=int), record(x=int, y=int), None),
        (AB, str, None),
    ],
)
def test_schema_intersection_keeps_only_types_that_both_sides_decode_identically(
    a: Any, b: Any, both: Any
) -> None:
    assert intersect(schema_of(a), schema_of(b)) == (both and schema_of(both))


def test_intersection_requires_a_field_whose_nested_default_has_changed() -> None:
    one, two = record(x=[int, 1]), record(x=[int, 2])
    both = intersect(schema_of(record(inner=[one, one()])), schema_of(record(inner=[two, two()])))
    assert both == schema_of(record(inner=record(x=int)))


@pytest.mark.parametrize(
    ("plain", "text"),
    [
        ({"x": ("c",)}, "Put.x has no member 'c'"),
        ({"x": (1,)}, "Put.x has a different type"),
        ({"x": (), "y": 1}, "Put has no field 'y'"),
        ({}, "Put.x is required"),
    ],
)
def test_validation_error_identifies_the_field(plain: Any, text: str) -> None:
    with pytest.raises(Mismatch, match=text):
        validator(schema_of(record(x=list[AB])))(plain, "Put")


@dataclass
class Shelf:
    names: list[str] = field(default_factory=list)
    count: int = 0


@dataclass
class Renamed:
    labels: list[str] = typed.field(name="names", default_factory=list)
    count: int = 0


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        (["count", "names"], "the fields of state were reordered: their order was names, count"),
        (["names"], "the field state.count was removed or renamed"),
        (["names", ("count", int, 1)], "the default of state.count has changed"),
        (["names", "count", ("more", int, 0)], "the field state.more is new"),
        ([("names", tuple[str, ...], ()), "count"], "from list[str] to tuple[str, ...]"),
    ],
)
def test_schema_diff_detects_changes_to_the_state_class(fields: list[Any], text: str) -> None:
    same = {
        "names": ("names", list[str], field(default_factory=list)),
        "count": ("count", int, 0),
    }
    edited = dataclasses.make_dataclass("Shelf", [same.get(each, each) for each in fields])
    assert text in find_difference(state_schema(Shelf), state_schema(edited), "state")
    assert find_difference(state_schema(Shelf), state_schema(Renamed), "state") == ""
