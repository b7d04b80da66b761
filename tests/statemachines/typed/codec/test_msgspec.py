"""Wherever msgspec stands in for msgpack, the bytes and the values are the same."""

from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

import pytest

from statemachines.typed.codec.native_encoding import native_to_bytes, select_encoder
from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.codec.struct_rows import StructRow
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes

Color = Enum("Color", "RED BLUE")
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


@dataclass
class Line:
    count: int
    unit: str = "kg"


@dataclass
class Tagged:
    tags: list[str]


class Point(NamedTuple):
    x: int
    y: int = 0


WITH_STRUCT = [
    (int, -(2**63)),
    (int, 2**64 - 1),
    (float, 1),
    (float, True),
    (float, -0.0),
    (bool, False),
    (str, "é"),
    (bytes, b"\xff"),
    (str | None, None),
    (int | str, "a"),
    (Color, Color.BLUE),
    (Decimal, Decimal("1.50")),
    (UUID, UUID(int=1)),
    (datetime | None, NOON),
    (list[str], ["a", ""]),
    (list[float], [1, 2**70]),
    (list[datetime], [NOON]),
    (list[list[int]] | None, [[1], []]),
    (tuple[int, str], (1, "a")),
    (tuple[int, ...], (1, 2)),
    (dict[str, Decimal], {"b": Decimal(1), "a": Decimal(2)}),
    (list[Line], [Line(1), Line(True, "g")]),
    (Point, Point(1)),
]
WITHOUT_STRUCT = [
    (int, True),
    (int, 2**64),
    (str, "\ud800"),
    (list[int], [1, False]),
    (Tagged, Tagged(["a"])),
    (Any, {"a": [NOON]}),
    (list[int] | str, [1]),
]


def make_form(annotation):
    cls = make_dataclass(
        "Record",
        [
            ("get", annotation),
            ("note", str, "none"),
            ("more", list[int], field(default_factory=list)),
        ],
    )
    return cls, StoredForm(cls)


@pytest.mark.parametrize(("annotation", "value"), WITH_STRUCT + WITHOUT_STRUCT, ids=ascii)
@pytest.mark.parametrize("rest", [(), ("note", [1])])
def test_record_is_stored_and_loaded_as_by_msgpack(annotation, value, rest):
    cls, form = make_form(annotation)
    record = cls(value, *rest)
    stored = form.encode(record)
    assert stored == to_bytes(form.serializer.pack(record))
    loaded, row = form.decode(stored)
    has_struct = any(value is each and kind == annotation for kind, each in WITH_STRUCT)
    assert isinstance(row, StructRow) == has_struct
    values = [loaded, form.load(stored), *form.load_many([stored]), *form.decode_many([stored])[0]]
    assert {ascii(vars(each)) for each in values} == {ascii(vars(record))}
    assert not has_struct or form.row_tests.matches(loaded, row) is not None


@pytest.mark.parametrize(
    "plain",
    [{"get": 1, "removed": 2}, {"note": "a"}, {"get": 1.0}, {"get": 1, "more": ("a",)}, (1,)],
)
def test_bytes_of_another_class_are_refused_as_by_the_serializer(plain):
    _, form = make_form(int)
    with pytest.raises(Mismatch) as expected:
        form.unpack(plain)
    for load in (form.load, form.decode, lambda data: form.decode_many([data])):
        with pytest.raises(Mismatch) as actual:
            load(to_bytes(plain))
        assert str(actual.value) == str(expected.value)


def test_native_encoding_has_the_same_bytes_at_each_change_of_format():
    sizes = [2**bits + offset for bits in (0, 4, 5, 7, 8, 15, 16) for offset in (-1, 0, 1)]
    numbers = [s * 2**bits + n for bits in range(66) for s in (1, -1) for n in (-1, 0, 1)]
    values = [None, True, 0.0, -0.0, 1e300, float("inf"), float("nan"), "\ud800", "é😀", *numbers]
    values += [each * size for each in ("a", b"a", (1,)) for size in sizes]
    values += [{str(n): n for n in range(size)} for size in sizes[:-2]]
    for value in values:
        assert native_to_bytes((value,)) == to_bytes((value,))


@pytest.mark.parametrize("schema", ["UUID", {"items": "UUID"}, {"json": None}])
def test_schema_that_allows_an_extension_type_keeps_its_encoding(schema):
    assert from_bytes(select_encoder(schema)((UUID(int=1),))) == (UUID(int=1),)
