"""Fuzzing every input of the configuration store: only the declared errors are raised."""

from __future__ import annotations

import contextlib
import tracemalloc
from collections.abc import Callable

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgpack import packb

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.snapshot_records import SnapshotDamaged
from statemachines.edge_config import client
from statemachines.edge_config.import_export import flatten, parse_document
from statemachines.edge_config.machine import EdgeConfig

AT = Stamp(1, 0, 0)

scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.binary(max_size=8)
    | st.sampled_from(["", "k", "a/b", "/", "text/plain", "application/json"])
    | st.text(max_size=4)
)
trees = st.recursive(scalars, lambda inner: st.lists(inner, max_size=5), max_leaves=20)
commands = st.builds(
    lambda kind, fields: packb((1, kind, *fields)),
    st.integers(0, 12),
    st.lists(trees, max_size=7),
)


def encodable(text: str) -> bool:
    return not any("\ud800" <= character <= "\udfff" for character in text)


def small_machine() -> EdgeConfig:
    machine = EdgeConfig()
    for key in ("k", "a/b"):
        machine.apply(client.put_command(key, b"v"), AT)
    return machine


@pytest.mark.slow
@given(data=st.binary(max_size=64) | commands)
def test_state_machine_raises_only_command_failed_on_arbitrary_bytes(data: bytes) -> None:
    machine = small_machine()
    before = list(machine.snapshot())
    for ask in (machine.query, machine.watch):
        with contextlib.suppress(CommandFailed):
            ask(data)
        assert list(machine.snapshot()) == before
    try:
        machine.apply(data, AT)
    except CommandFailed:
        assert list(machine.snapshot()) == before


DECODERS: list[Callable[[bytes], object]] = [
    client.decode_put,
    client.decode_delete,
    client.decode_compare_and_set,
    client.decode_transaction,
    client.decode_retention,
    client.decode_get,
    client.decode_page,
    client.decode_summary_page,
    client.decode_history,
    client.decode_stats,
    client.decode_watch,
]


@pytest.mark.slow
@given(
    data=st.binary(max_size=40)
    | st.lists(trees, max_size=6).map(lambda fields: bytes(packb((1, *fields))))
)
def test_decoders_raise_only_invalid_response_errors_on_arbitrary_bytes(data: bytes) -> None:
    for decode in DECODERS:
        with contextlib.suppress(client.AnswerInvalid):
            decode(data)


@given(position=st.integers(0), change=st.integers(1, 255))
def test_restore_rejects_a_snapshot_with_any_corrupt_byte(position: int, change: int) -> None:
    (chunk,) = small_machine().snapshot()
    damaged = bytearray(chunk)
    damaged[position % len(chunk)] ^= change
    with pytest.raises(SnapshotDamaged):
        EdgeConfig().restore([bytes(damaged)])


@given(chunks=st.lists(st.binary(max_size=30), max_size=4))
def test_restore_rejects_arbitrary_bytes(chunks: list[bytes]) -> None:
    with pytest.raises(SnapshotDamaged):
        EdgeConfig().restore(chunks)


json_trees = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["a", "b/c", "$json", "$text", "$base64", "$content_type", "", "/"])
            | st.text(max_size=3),
            inner,
            max_size=3,
        )
    ),
    max_leaves=10,
)


@given(document=json_trees)
@example(document={"a": {"$text": "", "$content_type": " "}})
def test_arbitrary_document_is_flattened_or_rejected_without_a_crash(document: object) -> None:
    try:
        entries = flatten(document)
    except client.RequestInvalid:
        return
    try:
        list(client.import_commands(entries))
    except client.RequestInvalid as error:
        # `flatten` validates the paths, and leaves the content types to the commands.
        assert any(str(error).startswith(f"{entry.key}: bad content type") for entry in entries)


@given(text=st.text(max_size=30) | st.binary(max_size=30))
def test_arbitrary_text_is_parsed_or_rejected_without_a_crash(text: str | bytes) -> None:
    with contextlib.suppress(client.RequestInvalid):
        parse_document(text)


@pytest.mark.parametrize(
    "bomb",
    [
        b"\xdd\xff\xff\xff\xff",
        b"\xdd\x00\x00\x40\x00" * 13_000,
        b"\xdc\x04\x00" * 300_000,
        b"\x91" * 1_000_000,
        b"\xdf\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\xc9\xff\xff\xff\xff\x01",
        b"\xd6\xff\x00\x00\x00\x00",
        b"\x92\x01\x80",
    ],
)
def test_huge_declared_lengths_are_rejected_without_allocating_memory(bomb: bytes) -> None:
    machine = EdgeConfig()
    tracemalloc.start()
    try:
        with pytest.raises(CommandFailed):
            machine.apply(bomb, AT)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 16 * 1024 * 1024
