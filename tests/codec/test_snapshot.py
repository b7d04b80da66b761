"""The snapshot format: round trips, bounded piece sizes and corruption detection."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.codec.snapshot import (
    PIECE_BYTES_MAX,
    SNAPSHOT_VERSION_LEVEL_13,
    SnapshotInvalid,
    encode,
    read,
    verify,
)
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotHead, SnapshotPart

VOTERS = [Voter(n, 100 + n) for n in (1, 2, 3)]
MEMBERS = tuple(Member(v.node, v.incarnation, Part.VOTER, f"tcp://{v.node}", 1) for v in VOTERS)
FIRST = Configuration(1, Quorums.majority(VOTERS), MEMBERS, feature=2)
SECOND = Configuration(2, Quorums(frozenset(VOTERS), 3, 1), MEMBERS, feature=2, next_node=9)
HEAD = SnapshotHead(7, 1_700_000, 4096, b"0123456789abcdef", (Governing(1, FIRST),))


def make_snapshot(parts: Iterable[tuple[str, bytes]] = (), head: SnapshotHead = HEAD) -> Snapshot:
    listed = [SnapshotPart(*part) for part in parts]
    return Snapshot(head, lambda: listed)


def read_snapshot(data: bytes) -> Snapshot:
    return read(len(data), lambda offset, length: data[offset : offset + length])


SMALL = make_snapshot([(SESSIONS_SECTION, b"table"), ("a", b""), ("a", b"one"), ("b", b"two")])
BYTES = b"".join(encode(SMALL))


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.sampled_from([SESSIONS_SECTION, "a", "é"]), st.binary(max_size=50)), max_size=8
    ),
    st.integers(1, 300),
    st.sampled_from([(Governing(1, FIRST),), (Governing(3, FIRST), Governing(8, SECOND))]),
    st.binary(max_size=16),
)
def test_snapshot_round_trips_with_any_read_size(
    parts: list[tuple[str, bytes]], width: int, governing: tuple[Governing, ...], digest: bytes
) -> None:
    snapshot = make_snapshot(parts, HEAD._replace(governing=governing, results_digest=digest))
    data = b"".join(encode(snapshot))
    back = read(len(data), lambda offset, length: data[offset : offset + min(length, width)])
    assert back.head == snapshot.head
    for _ in range(2):  # the parts can be iterated repeatedly
        assert list(back.parts()) == [SnapshotPart(*part) for part in parts]
    cut = (data[at : at + width] for at in range(0, len(data), width))
    assert verify(cut) == snapshot.head


@pytest.mark.parametrize("size", [0, 1, 60_000, 65_536, 131_072, 1_000_000])
def test_chunk_of_any_size_round_trips_in_bounded_pieces(size: int) -> None:
    chunks = [("a", bytes(size)), ("a", b"end")]
    pieces = list(encode(make_snapshot(chunks)))
    assert all(len(piece) <= PIECE_BYTES_MAX for piece in pieces)
    assert all(len(piece) >= PIECE_BYTES_MAX // 2 for piece in pieces[:-1])
    assert list(read_snapshot(b"".join(pieces)).parts()) == [
        SnapshotPart(*chunk) for chunk in chunks
    ]


def test_large_header_is_encoded_in_bounded_pieces() -> None:
    long = tuple(
        Governing(n, Configuration(n, FIRST.quorums, MEMBERS, next_node=10 + n))
        for n in range(1, 2000)
    )
    pieces = list(encode(make_snapshot([("a", b"x")], HEAD._replace(governing=long))))
    assert all(len(piece) <= PIECE_BYTES_MAX for piece in pieces)
    assert read_snapshot(b"".join(pieces)).head.governing == long


def test_encoding_consumes_the_state_lazily() -> None:
    """The state is encoded a little at a time, between heartbeats."""
    consumed = 0

    def parts() -> Iterator[SnapshotPart]:
        nonlocal consumed
        for _ in range(100):
            consumed += 1
            yield SnapshotPart("a", bytes(10_000))

    pieces = encode(Snapshot(HEAD, parts))
    assert consumed == 0
    next(pieces)
    assert consumed <= 8
    list(pieces)
    assert consumed == 100


def test_reading_holds_no_more_than_a_chunk_in_memory() -> None:
    data = b"".join(encode(make_snapshot([("a", bytes([n]) * 50_000) for n in range(200)])))
    snapshot = read_snapshot(data)
    tracemalloc.start()
    try:
        count = sum(1 for _ in snapshot.parts())
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert count == 200
    assert peak < 2_000_000


@given(st.integers(0, len(BYTES) - 1), st.integers(1, 255))
def test_any_corrupt_byte_is_detected(at: int, change: int) -> None:
    spoilt = bytearray(BYTES)
    spoilt[at] ^= change
    with pytest.raises(SnapshotInvalid):
        verify([bytes(spoilt)])


@given(st.integers(0, len(BYTES) - 1))
def test_truncation_at_any_offset_is_detected(end: int) -> None:
    with pytest.raises(SnapshotInvalid):
        verify([BYTES[:end]])


def test_trailing_data_and_short_file_are_detected() -> None:
    for pieces in ([BYTES, b"x"], [BYTES + b"x"], [BYTES, BYTES]):
        with pytest.raises(SnapshotInvalid, match="trailing data"):
            verify(pieces)
    short = read(len(BYTES) + 1, lambda offset, length: BYTES[offset : offset + length])
    with pytest.raises(SnapshotInvalid, match="not at"):
        list(short.parts())


def test_splice_of_two_snapshots_is_rejected() -> None:
    other = b"".join(
        encode(
            make_snapshot([(SESSIONS_SECTION, b"table"), ("a", b""), ("a", b"two"), ("b", b"two")])
        )
    )
    assert len(other) == len(BYTES)
    for at in range(1, len(BYTES)):
        if BYTES[at:] != other[at:] and BYTES[:at] != other[:at]:
            with pytest.raises(SnapshotInvalid):
                verify([BYTES[:at] + other[at:]])


def test_wrong_magic_or_unsupported_version_is_rejected_with_the_reason() -> None:
    with pytest.raises(SnapshotInvalid, match="not a snapshot"):
        read_snapshot(b"PK\x03\x04 something else")
    later = BYTES[:7] + bytes([SNAPSHOT_VERSION_LEVEL_13 + 1]) + BYTES[8:]
    with pytest.raises(SnapshotInvalid, match=r"format 7; this release reads 1, 2, 3, 4, 5, 6"):
        read_snapshot(later)


GOLDEN = bytes.fromhex(
    "706178736e617001010000005b0df7569b0000000000000007000000000019f0a000000000000010"
    "0010303132333435363738396162636465669201c42e9601020403020295016501a77463703a2f2f"
    "310195026601a77463703a2f2f320195036701a77463703a2f2f33010200000000f177f91a040000"
    "0005e4e2ece07461626c650200000001f659a0b4610400000000ba05b5080400000003dde2db2a6f"
    "6e650200000001e7987655620400000003e4e9ba5b74776f05000000106926797300000000000000"
    "080000000000000068"
)
"""``SMALL`` in format 1, which must stay readable. A new format needs a new number."""


def test_format_1_bytes_are_unchanged() -> None:
    assert BYTES == GOLDEN
    back = read_snapshot(GOLDEN)
    assert (back.head, list(back.parts())) == (HEAD, list(SMALL.parts()))


DATED = make_snapshot([("a", b"one")], HEAD._replace(calendar=1_600_000))
GOLDEN_2 = bytes.fromhex(
    "706178736e6170020100000063b8c7bc6e0000000000000007000000000019f0a000000000000010"
    "0010303132333435363738396162636465660000000000186a009201c42e96010204030202950165"
    "01a77463703a2f2f310195026601a77463703a2f2f320195036701a77463703a2f2f330102000000"
    "0118ba920f6104000000033c46b8776f6e650500000010c3dff8d900000000000000030000000000"
    "000067"
)
"""``DATED`` in format 2, which has a calendar in its head."""


def test_format_2_bytes_are_unchanged() -> None:
    assert b"".join(encode(DATED)) == GOLDEN_2
    back = read_snapshot(GOLDEN_2)
    assert (back.head, list(back.parts())) == (DATED.head, list(DATED.parts()))
