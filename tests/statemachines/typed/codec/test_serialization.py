"""The stored format of typed machines: wire names, everyday types and mutable values."""

from __future__ import annotations

import dataclasses
import decimal
import itertools
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum, auto
from typing import Annotated, Any, Literal, NamedTuple, NewType
from uuid import UUID, uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgpack import ExtType

import paxos
from paxos import typed
from statemachines.common.requests import RequestInvalid
from statemachines.typed.codec.serialization import Mismatch, form_of, from_bytes, to_bytes
from statemachines.typed.schema import find_difference, schema_of
from statemachines.typed.values.encoding import from_stored_value
from statemachines.typed.values.switches import Switched

AT = paxos.Stamp(1, 0, 0)


def encode(annotation: Any, value: Any) -> bytes:
    return to_bytes(form_of(annotation).pack(value))


def decode(annotation: Any, data: bytes) -> Any:
    return form_of(annotation).unpack(from_bytes(data))


# --- wire names -----------------------------------------------------------------------------------


@dataclass(frozen=True)
class Lot:
    size: int
    note: str = ""


@dataclass
class Store:
    lots: dict[str, Lot] = field(default_factory=dict)
    total: int = 0


@dataclass(frozen=True)
class Restock(typed.Command[Store, Lot]):
    item: str
    lot: Lot

    def apply(self, store, at):
        store.lots[self.item] = self.lot
        store.total += self.lot.size
        return self.lot


class Batch(NamedTuple):
    count: Annotated[int, typed.field(name="size")]
    note: str = ""


@dataclass(slots=True)
class Inventory:
    batches: dict[str, Batch] = typed.field(name="lots", default_factory=dict)
    units: int = typed.field(name="total", default=0)


@dataclass(frozen=True, slots=True)
class AddStock(typed.Command[Inventory, Batch], name="Restock"):
    sku: str = typed.field(name="item")
    batch: Annotated[Batch, typed.field(name="lot")]

    def apply(self, inventory, at):
        inventory.batches[self.sku] = self.batch
        inventory.units += self.batch.count
        return self.batch


def test_rename_with_wire_names_keeps_commands_results_and_snapshots_identical() -> None:
    old, new = typed.Machine(Store, Restock), typed.Machine(Inventory, AddStock)
    command = typed.request_bytes(Restock("nut", Lot(3, "m4")))
    assert typed.request_bytes(AddStock("nut", Batch(3, "m4"))) == command
    assert old.apply(command, AT) == new.apply(command, AT)
    assert list(old.snapshot()) == list(new.snapshot())
    assert find_difference(schema_of(Restock), schema_of(AddStock), "command") == ""
    restored = typed.Machine(Inventory, AddStock)
    restored.restore(old.snapshot())
    assert restored.state == Inventory({"nut": Batch(3, "m4")}, 3)


def test_subclass_does_not_inherit_the_wire_name() -> None:
    @dataclass(frozen=True)
    class AddMore(AddStock):
        pass

    assert from_bytes(typed.request_bytes(AddMore("nut", Batch(1))))[0] == "AddMore"


def test_duplicate_or_invalid_wire_name_is_rejected() -> None:
    @dataclass(frozen=True)
    class Twice:
        a: int = typed.field(name="b")
        b: int

    @dataclass(frozen=True)
    class Hidden:
        a: Annotated[int, typed.field(name="b")] | None

    with pytest.raises(TypeError, match="Restock and AddStock are both stored as 'Restock'"):
        typed.Machine(Store, Restock, AddStock)
    with pytest.raises(TypeError, match=r"Twice\.b has the same wire name as a"):
        form_of(Twice)
    with pytest.raises(TypeError, match="must enclose the whole annotation"):
        form_of(Hidden)
    with pytest.raises(TypeError, match="non-empty printable string"):
        typed.field(name="")


# --- everyday types -------------------------------------------------------------------------------


class Status(Enum):
    OPEN = auto()
    CLOSED = auto()


class Size(StrEnum):
    BIG = "big"


class Rank(IntEnum):
    LOW = 1


class Mode(IntFlag):
    W = 2
    R = 4


@dataclass(frozen=True)
class Paid:
    pass


@dataclass(frozen=True)
class Returned:
    __wire_name__ = "Refunded"


EAST = timezone(timedelta(hours=1))


@pytest.mark.parametrize(
    ("annotation", "value", "data"),
    [
        (Status, Status.OPEN, b"\xa4OPEN"),
        (Size, Size.BIG, b"\xa3BIG"),
        (Rank | int, Rank.LOW, b"\xa3LOW"),
        (Mode, Mode.W | Mode.R, b"\x92\xa1R\xa1W"),
        (Literal["a", 1, True], True, b"\xc3"),
        (NewType("Sku", str), "a", b"\xa1a"),
        (Annotated[int, []], 1, b"\x01"),
        (Decimal, Decimal("1.50"), b"\xd6\x021.50"),
        (UUID, UUID(int=1), b"\xd8\x03" + bytes(15) + b"\x01"),
        (date, date(2000, 2, 3), b"\xd6\x04\x07\xd0\x02\x03"),
        (time, time(4, 5, 6, 7, fold=1), b"\xd7\x05\x04\x05\x06\0\0\0\x07\x01"),
        (
            date | datetime,
            datetime(2000, 2, 3, 4, tzinfo=EAST),
            b"\xc7\x14\x06\x07\xd0\x02\x03\x04" + bytes(11) + b"\xd6\x93\xa4\0",
        ),
        (timedelta, timedelta(-1, 2, 3), b"\xc7\x0c\x07\xff\xff\xff\xff\0\0\0\x02\0\0\0\x03"),
        (Lot | Status | None, Lot(1), b"\x81\xa4size\x01"),
        (str | Size, "BIG", b"\xa3BIG"),
        (str | Size, Size.BIG, b"\x81\xa0\x92\xa4Size\xa3BIG"),
        (Paid | Returned, Returned(), b"\x81\xa0\x92\xa8Refunded\x80"),
        (Returned | Paid, Returned(), b"\x81\xa0\x92\xa8Refunded\x80"),
        (list[int] | tuple[int, ...], [1], b"\x81\xa0\x92\xa4list\x91\x01"),
        (frozenset[str | int], frozenset({"b", "a", 9, 1}), b"\x94\x01\x09\xa1a\xa1b"),
        (dict[int, list[str]], {2: [], 1: ["a"]}, b"\x92\x92\x02\x90\x92\x01\x91\xa1a"),
    ],
)
def test_values_match_golden_bytes(annotation: Any, value: Any, data: bytes) -> None:
    assert encode(annotation, value) == data
    read = decode(annotation, data)
    assert (read, type(read), encode(annotation, read)) == (value, type(value), data)


def test_decimal_context_does_not_affect_the_encoding() -> None:
    with decimal.localcontext(prec=1, capitals=0, traps=[]):
        assert encode(Decimal, Decimal("1.23E+9")).endswith(b"1.23E+9")
        assert str(decode(Decimal, encode(Decimal, Decimal("1.23")))) == "1.23"


class Zone(tzinfo):
    def utcoffset(self, moment):
        return moment and timedelta(hours=1)


def test_time_zone_is_stored_as_its_offset_below_level_10() -> None:
    with Switched(old_values=True, old_lookups=True):
        read = decode(datetime, encode(datetime, datetime(2000, 1, 1, 1, tzinfo=Zone())))
    assert (read, read.tzinfo) == (datetime(2000, 1, 1, tzinfo=UTC), EAST)


def test_subclass_of_dict_is_accepted_as_a_result() -> None:
    assert decode(dict[str, int] | int, encode(dict[str, int] | int, Counter("aa"))) == {"a": 2}


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Size, "big"),
        (Mode, Mode(1)),
        (Literal[1], True),
        (Literal[Status.OPEN], Status.CLOSED),
        (Decimal, 1.5),
        (Decimal, Decimal("sNaN")),
        (date, datetime(2000, 1, 1, tzinfo=UTC)),
        (time, time(tzinfo=Zone())),
        (frozenset[int], {1}),
        (int | Lot, "1"),
    ],
)
def test_value_that_would_not_round_trip_is_rejected(annotation: Any, value: Any) -> None:
    with pytest.raises(Mismatch):
        encode(annotation, value)


@pytest.mark.parametrize("code", range(2, 9))
@pytest.mark.parametrize("data", [b"", b"sNaN", b" 1", b"\xff" * 8, b"\xff" * 12, b"\x01" * 20])
def test_malformed_msgpack_extension_raises_a_mismatch_error(code: int, data: bytes) -> None:
    with pytest.raises(Mismatch):
        from_bytes(to_bytes(ExtType(code, data)))


# --- mutable values and defaults ------------------------------------------------------------------


@dataclass
class Names:
    names: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Options:
    extra: list[str]


NO_OPTIONS = Options([])


@dataclass(frozen=True)
class Replace(typed.Command[Names, list[str]]):
    options: Options = NO_OPTIONS
    names: list[str] = field(default_factory=list)
    key: UUID = field(default_factory=uuid4)

    def apply(self, state, at):
        state.names = self.options.extra
        state.names += ["first", *self.names]
        return state.names


def test_mutable_default_is_not_shared_between_commands_or_replicas() -> None:
    command = typed.request_bytes(Replace())
    one, two = typed.Machine(Names, Replace), typed.Machine(Names, Replace)
    one.apply(command, AT)
    chunks = one.snapshot()
    one.apply(typed.request_bytes(Replace(names=["second"])), AT)
    assert one.state.names == ["first", "second"]
    assert from_bytes(two.apply(command, AT)) == ("first",)
    two.restore(chunks)
    assert (two.state.names, NO_OPTIONS.extra) == (["first"], [])


def test_request_default_factory_runs_in_the_client_and_its_value_is_sent() -> None:
    request = Replace()
    assert from_bytes(typed.request_bytes(request)) == ("Replace", {"key": request.key})


def test_oversized_collection_is_rejected_before_it_is_sent() -> None:
    with pytest.raises(RequestInvalid, match="more than 10,000 items"):
        typed.request_bytes(Replace(names=[""] * 10_001))


@pytest.mark.parametrize(
    ("annotation", "factory", "text"),
    [
        (set[str], set, r"typed\.State.*a set is mutable: use frozenset\[X\]"),
        (dict[str, list[int]], dict, r"a list is mutable: use tuple\[X, \.\.\.\]"),
        (list[set[int]], list, r"typed\.State.*a set is mutable: use frozenset\[X\]"),
        (dict[str, int] | None, dict, "a dict is mutable"),
        (list[Options], list, r"in Options\.extra, a list is mutable"),
        (list[tuple[int] | tuple[str]], list, "cannot be told apart"),
        (int, itertools.count().__next__, "its default would differ between replicas"),
    ],
)
def test_unsafe_state_field_is_rejected_with_an_alternative(annotation, factory, text) -> None:
    state = dataclasses.make_dataclass("State", [("x", annotation, field(default_factory=factory))])
    with pytest.raises(TypeError, match=rf"State\.x: .*{text}"):
        typed.Machine(state)


def test_mutable_value_that_violates_its_annotation_fails_the_snapshot() -> None:
    machine: Any = typed.Machine(Names)
    machine.state.names.append(["nested"])
    with pytest.raises(Mismatch, match=r"Names\.names: \['nested'\] is not str"):
        list(machine.snapshot())


@given(st.datetimes(timezones=st.sampled_from([None, UTC, timezone(timedelta(hours=2))])))
def test_stored_time_comes_back_exactly(value):
    stored = from_stored_value(data := to_bytes(value))
    assert repr(stored) == repr(from_bytes(data)) == repr(value)
