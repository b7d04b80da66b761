"""Typed state machines: conformance, serialization, compatibility between releases, and clients."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

import paxos
from jepsen_like.harness import cluster_test
from paxos import typed
from paxos.core.errors import ConfigurationInvalid
from paxos.testing.state_machine_suite import Exercise, check_state_machine
from statemachines.common.requests import AnswerInvalid, RequestInvalid
from statemachines.common.snapshot_records import SnapshotDamaged
from statemachines.typed.codec.serialization import Mismatch, form_of, from_bytes, to_bytes
from statemachines.typed.requests.base import NOT_KNOWN
from statemachines.typed.schema import defaults_used, schema_of
from tests.statemachines.typed.typed_stock import Add, Find, Item, Place, Remove, Stock, machine

AT = paxos.Stamp(1, 0, 0)


def exercise() -> Exercise:
    commands: list[Any] = []
    for number in range(40):
        name = f"bolt {number % 7}"
        item = Item(number * 10**17 - (number % 5 == 0), number / 7, ("m4",) * (number % 3))
        commands += [Add(name, item), Place(number % 9, number % 2 == 0, name), Remove("bolt 3")]
        commands += [Place(number % 9, False)]
    queries = [typed.request_bytes(Find(name)) for name in ("bolt 1", "nothing")]
    return Exercise([typed.request_bytes(each) for each in commands], queries)


@pytest.mark.slow
def test_typed_state_machine_passes_the_conformance_suite() -> None:
    check_state_machine("tests.statemachines.typed.typed_stock:machine", exercise())


names = st.sampled_from(["bolt", "nut"])
items = st.builds(Item, st.integers(-1, 2**70), st.floats(), st.tuples(names))

test_typed_machine_keeps_every_property_under_random_faults = pytest.mark.slow(
    cluster_test(
        machine,
        commands=st.one_of(
            st.builds(Add, names, items),
            st.builds(Remove, names),
            st.builds(Place, st.integers(0, 3), st.booleans(), st.none() | names),
        ).map(typed.request_bytes),
        queries=st.builds(Find, names).map(typed.request_bytes),
        examples=30,
    )
)


# --- values ---------------------------------------------------------------------------------------

texts = st.text(st.characters(exclude_categories=()))
values = st.one_of(
    st.tuples(st.just(int), st.integers() | st.booleans()),
    st.tuples(st.just(float), st.floats(allow_nan=False) | st.integers() | st.booleans()),
    st.tuples(st.just(str), texts),
    st.tuples(st.just(bytes | None), st.binary() | st.none()),
    st.tuples(st.just(tuple[int, ...]), st.lists(st.integers()).map(tuple)),
    st.tuples(st.just(tuple[str, bool]), st.tuples(texts, st.booleans())),
    st.tuples(
        st.just(Item),
        st.builds(
            Item, st.integers(), st.sampled_from([1.5, 0, 0.0, -0.0]), st.lists(texts).map(tuple)
        ),
    ),
)


@given(values)
def test_value_round_trips_with_its_exact_type(pair: tuple[Any, Any]) -> None:
    annotation, value = pair
    form = form_of(annotation)
    read = form.unpack(from_bytes(to_bytes(form.pack(value))))
    assert (read, repr(read)) == (value, repr(value))


@given(values, values)
def test_stored_schema_and_decoder_accept_the_same_values(first, second) -> None:
    (annotation, _), (other, value) = first, second
    schema = json.loads(json.dumps(schema_of(annotation)))
    plain = from_bytes(to_bytes(form_of(other).pack(value)))
    defaults_used(schema_of(other), plain, "value")
    try:
        form_of(annotation).unpack(plain)
    except Mismatch:
        with pytest.raises(Mismatch):
            defaults_used(schema, plain, "value")
    else:
        defaults_used(schema, plain, "value")


@dataclass(frozen=True)
class Flag:
    count: int = 1


def test_field_equal_to_its_default_but_of_another_type_is_serialized() -> None:
    form = form_of(Flag)
    assert form.pack(Flag(1)) == {}
    assert form.unpack(form.pack(Flag(True))).count is True


def test_requests_match_golden_bytes() -> None:
    assert typed.request_bytes(Add("nut", Item(2**64, tags=("m4",)))) == (
        b"\x92\xa3Add\x82\xa4name\xa3nut\xa4item\x82"
        b"\xa5count\xc7\x09\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\xa4tags\x91\xa2m4"
    )
    assert typed.request_bytes(Place(3, True)) == b"\x92\xa5Place\x82\xa5shelf\x03\xa4high\xc3"


def test_snapshot_matches_golden_bytes() -> None:
    stocked = machine()
    stocked.apply(typed.request_bytes(Add("nut", Item(1))), AT)
    (chunk,) = stocked.snapshot()
    assert chunk[4:] == (
        b"\x92\xa5items\xc4\x0d\x92\xa3nut\x81\xa5count\x01"
        b"\x92\xa6events\xc4\x07\xc4\x05add 1"
        b"\x92\xa7product\xc4\x01\x02"
        b"\x92\xa4last\xc4\x08\x81\xa5count\x01\x04"
    )


# --- releases -------------------------------------------------------------------------------------


def next_release() -> typed.Machine[Any]:
    """Return the machine as its next release has it: more requests, and fields with defaults."""

    @dataclass(frozen=True)
    class Place(typed.Command[Any, int]):
        shelf: int
        high: bool
        name: str | None = None
        count: int = 1

        def apply(self, stock: Any, at: paxos.Stamp) -> int:
            stock.counts[self.shelf] = self.count
            stock.places[self.shelf, self.high] = self.name
            return len(stock.places)

    @dataclass(frozen=True)
    class Clear(typed.Command[Any, None]):
        def apply(self, stock: Any, at: paxos.Stamp) -> None:
            stock.places.clear()

    @dataclass
    class Stock2(Stock):
        counts: dict[int, int] = field(default_factory=dict)
        season: str = "spring"

    return typed.Machine(Stock2, Place, Clear, Add, Remove, Find)


def request(kind: str, /, **fields: object) -> bytes:
    return to_bytes((kind, fields))


@pytest.mark.parametrize(
    "command",
    [
        request("Clear"),
        request("Place", shelf=1, high=True, count=2),
        request("Place", shelf=1),
        request("Place", shelf="1", high=True),
        request("Find", name="a query"),
        request("Add", name="nut", item={"count": 1, "size": 5}),
        request("Add", name="nut", item={"count": 1, "tags": ("m4",) * 10_001}),
        to_bytes(("Clear", {}, 2)),
        b"",
    ],
)
def test_unknown_or_malformed_request_is_rejected_with_a_fixed_message(command: bytes) -> None:
    stocked = machine()
    with pytest.raises(paxos.CommandFailed) as caught:
        stocked.apply(command, AT)
    assert str(caught.value) == NOT_KNOWN
    assert stocked.state == Stock()


def test_newer_release_reads_data_written_by_the_previous_release() -> None:
    old, new = machine(), next_release()
    for command in exercise().commands[4:6]:
        assert new.apply(command, AT) == old.apply(command, AT)
    new.restore(old.snapshot())
    assert new.state.season == "spring"
    assert new.state.items == old.state.items


def test_releases_have_equal_snapshots_until_the_new_fields_are_used() -> None:
    old, new = machine(), next_release()
    command = typed.request_bytes(Add("nut", Item(1)))
    assert old.apply(command, AT) == new.apply(command, AT)
    assert list(old.snapshot()) == list(new.snapshot())
    new.state.season = "summer"
    with pytest.raises(ConfigurationInvalid, match="'season' does not match Stock"):
        old.restore(new.snapshot())
    assert list(old.state.items) == ["nut"]


def test_empty_snapshot_is_rejected() -> None:
    with pytest.raises(SnapshotDamaged):
        machine().restore([])


# --- definitions ----------------------------------------------------------------------------------


@dataclass(frozen=True)
class Drawn:
    tags: tuple[str, ...] = field(default_factory=lambda: (str(uuid4()),))


@dataclass
class Filled:
    counts: dict[str, int] = field(default_factory=lambda: {"a": 1})


@dataclass
class Nested:
    counts: dict[str, list[int]] = field(default_factory=dict)


@dataclass
class Missing:
    count: NoSuchType = 1  # noqa: F821 - what a user may have written


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (complex, "complex'> cannot be replicated; supported types: "),
        (int | complex, "cannot be replicated"),
        (Drawn, "Drawn.tags: its default_factory would return a different value"),
    ],
)
def test_unsupported_annotation_is_rejected_with_the_reason(annotation: Any, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        form_of(annotation)


@pytest.mark.parametrize(
    ("state", "requests", "text"),
    [
        (Filled, (), "Filled.counts: derive Filled from typed.State.*use an empty dict"),
        (Nested, (), "Nested.counts: derive Nested from typed.State.*a list is mutable"),
        (Missing, (), "'NoSuchType' is not defined at module level"),
        (Stock, (Find, Find), "a unique name"),
        (Stock, (Item,), "each request must be a Command or a Query"),
    ],
)
def test_state_machine_with_an_invalid_state_or_request_class_is_rejected(
    state: Any, requests: Any, text: str
) -> None:
    with pytest.raises(TypeError, match=text):
        typed.Machine(state, *requests)


# --- clients --------------------------------------------------------------------------------------


def test_results_and_rejections_reach_the_client_unchanged() -> None:
    with paxos.blocking.open_local({"stock": machine}, replicas=1) as client:
        stock = typed.BlockingClient(client, "stock")
        assert stock.submit(Add("nut", Item(2**80))) == Item(2**80)
        assert stock.submit(Remove("nut")) is None
        with pytest.raises(paxos.CommandFailed, match="there is no nut"):
            stock.submit(Remove("nut"))
        assert stock.read(Find("nut"), level="local") == (None, 2**80 + 1)


def test_asyncio_client_validates_field_types_before_sending() -> None:
    async def main() -> None:
        async with paxos.open_local({"stock": machine}, replicas=1) as client:
            stock = typed.Client(client, "stock")
            wrong: Any = "3"
            with pytest.raises(RequestInvalid, match=r"Place\.shelf: '3' is not int"):
                await stock.submit(Place(wrong, True))
            with pytest.raises(RequestInvalid, match="more than 10,000 items"):
                await stock.submit(Add("nut", Item(1, tags=("m4",) * 10_001)))
            assert await stock.submit(Place(3, True)) == 1
            assert (await stock.read(Find("nut")))[0] is None

    asyncio.run(main())


def test_undecodable_result_raises_an_invalid_response_error() -> None:
    class Other:
        def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
            return 1, to_bytes("text")

        def query(self, machine: str, query: bytes, level: str = "") -> tuple[int, bytes]:
            return 1, b"\xc1"

    stock = typed.BlockingClient(Other(), "stock")
    with pytest.raises(
        AnswerInvalid, match="result of Place; the replicas run a different release"
    ):
        stock.submit(Place(3, True))
    with pytest.raises(AnswerInvalid):
        stock.read(Find("nut"))


def test_serializing_an_unsupported_object_raises_mismatch() -> None:
    with pytest.raises(Mismatch, match="cannot be replicated"):
        to_bytes(object())
