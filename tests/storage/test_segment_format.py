"""Format 1 of the segment files, byte by byte."""

from __future__ import annotations

import struct
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.consensus.ballot import Ballot
from paxos.storage.base import Identity
from paxos.storage.segment_format import (
    BITMAP_BYTES,
    BLOCK_BYTES,
    BODY_BYTES_MAX,
    FLAG_CONTINUATION,
    SECTOR_BYTES,
    SegmentHeader,
    UnsupportedFormat,
    decode_batch_header,
    decode_segment_header,
    encode_batch_header,
    encode_segment_header,
    lost_sectors,
    nonzero_sectors,
    owner_digest,
    padded_batch_size,
)

SEGMENT_ID = bytes(range(16))

SEGMENT_HEADER = SegmentHeader(
    number=7,
    id=SEGMENT_ID,
    size=65536,
    previous_number=6,
    previous_id=bytes(range(16, 32)),
    previous_end_offset=12288,
    owner=owner_digest(Identity("c0ffee", 3, 99)),
)

GOLDEN_SEGMENT_HEADER = (
    "4d505853"
    "e8b5c1f6"
    "0001"
    "0000000000000007"
    "000102030405060708090a0b0c0d0e0f"
    "0000000000010000"
    "0000000000000006"
    "101112131415161718191a1b1c1d1e1f"
    "0000000000003000"
    "1f70ba0124e4c8c6f4532a235049dd7e"
)

BODY = b"\xc4\x04body" + bytes(600) + b"end"


def batch_header(
    body: bytes = BODY,
    flags: int = FLAG_CONTINUATION,
    compacted_through: int = 0,
    oldest_segment: int = 1,
) -> tuple[bytes, int]:
    return encode_batch_header(
        body,
        flags=flags,
        segment_id=SEGMENT_ID,
        sequence=41,
        previous_checksum=0xDEADBEEF,
        previous_slot_range=(17, 19),
        highest=25,
        promised=Ballot(5, 2),
        issued_round=4,
        compacted_through=compacted_through,
        oldest_segment=oldest_segment,
    )


GOLDEN_BATCH_HEADER = (
    "4d505842"
    "14058514"
    "0001"
    "0001"
    "00000261"
    "000102030405060708090a0b0c0d0e0f"
    "0000000000000029"
    "d2b99864"
    "deadbeef"
    "0000000000000011"
    "0000000000000013"
    "0000000000000019"
    "0000000000000005"
    "0000000000000002"
    "0000000000000004"
    "0000000000000000"
    "0000000000000001"
    "03"
)


def test_format_1_segment_header_bytes_are_unchanged() -> None:
    block = encode_segment_header(SEGMENT_HEADER)
    assert len(block) == BLOCK_BYTES
    assert block.rstrip(b"\0").hex() == GOLDEN_SEGMENT_HEADER
    assert decode_segment_header(
        bytes.fromhex(GOLDEN_SEGMENT_HEADER).ljust(BLOCK_BYTES, b"\0")
    ) == (SEGMENT_HEADER)


def test_format_1_batch_header_bytes_are_unchanged() -> None:
    sector, checksum = batch_header()
    assert len(sector) == SECTOR_BYTES
    assert sector.rstrip(b"\0").hex() == GOLDEN_BATCH_HEADER
    read = decode_batch_header(
        bytes.fromhex(GOLDEN_BATCH_HEADER).ljust(SECTOR_BYTES, b"\0"), SEGMENT_ID
    )
    assert read is not None
    assert read._asdict() == {
        "checksum": checksum,
        "flags": FLAG_CONTINUATION,
        "length": len(BODY),
        "segment_id": SEGMENT_ID,
        "sequence": 41,
        "body_checksum": zlib.crc32(BODY),
        "previous_checksum": 0xDEADBEEF,
        "previous_lowest": 17,
        "previous_highest": 19,
        "highest": 25,
        "promised": Ballot(5, 2),
        "issued_round": 4,
        "compacted_through": 0,
        "oldest_segment": 1,
        "bitmap": b"\x03".ljust(BITMAP_BYTES, b"\0"),
    }
    assert read.matches(BODY)
    assert not read.matches(BODY[:-1])


@pytest.mark.parametrize(("compacted_through", "oldest_segment"), [(9, 1), (9, 3), (0, 3)])
def test_batch_of_a_compacted_log_uses_format_2_and_round_trips(
    compacted_through: int, oldest_segment: int
) -> None:
    """A release that knows nothing of compaction must refuse it before it writes anything."""
    sector, checksum = batch_header(
        compacted_through=compacted_through, oldest_segment=oldest_segment
    )
    golden = bytes.fromhex(GOLDEN_BATCH_HEADER).ljust(SECTOR_BYTES, b"\0")
    numbers = struct.pack(">QQ", compacted_through, oldest_segment)
    fields = b"\0\2" + golden[10:96] + numbers + golden[112:]
    assert sector == golden[:4] + struct.pack(">I", zlib.crc32(fields)) + fields
    read = decode_batch_header(sector, SEGMENT_ID)
    assert read is not None
    assert (read.compacted_through, read.oldest_segment) == (compacted_through, oldest_segment)
    assert read.checksum == checksum


@pytest.mark.parametrize("bit", range(8))
def test_header_with_any_bit_flipped_is_rejected(bit: int) -> None:
    sector, _ = batch_header()
    segment = encode_segment_header(SEGMENT_HEADER)
    for offset in range(SECTOR_BYTES):
        for whole, read in (
            (sector, lambda data: decode_batch_header(data, SEGMENT_ID)),
            (segment, decode_segment_header),
        ):
            changed = bytearray(whole)
            changed[offset] ^= 1 << bit
            assert read(bytes(changed)) is None, offset


def test_batch_header_of_another_segment_is_rejected() -> None:
    sector, _ = batch_header()
    assert decode_batch_header(sector, bytes(16)) is None


@pytest.mark.parametrize("number", [0, 3, 65535])
def test_unsupported_header_format_is_rejected_with_a_version_hint(number: int) -> None:
    for whole, read in (
        (batch_header()[0], lambda data: decode_batch_header(data, SEGMENT_ID)),
        (encode_segment_header(SEGMENT_HEADER), decode_segment_header),
    ):
        fields = struct.pack(">H", number) + whole[10:SECTOR_BYTES]
        other = whole[:4] + struct.pack(">I", zlib.crc32(fields)) + fields
        with pytest.raises(UnsupportedFormat, match=f"format {number}.*run the version"):
            read(other)


def test_header_of_the_largest_batch_fits_its_sector() -> None:
    sector, _ = batch_header(b"x" * BODY_BYTES_MAX)
    assert len(sector) == SECTOR_BYTES
    assert sector[-BITMAP_BYTES:] == b"\xff" * BITMAP_BYTES


@pytest.mark.parametrize(
    ("length", "span"),
    [
        (0, BLOCK_BYTES),
        (BLOCK_BYTES - SECTOR_BYTES, BLOCK_BYTES),
        (BLOCK_BYTES - SECTOR_BYTES + 1, 2 * BLOCK_BYTES),
        (2 * BLOCK_BYTES, 3 * BLOCK_BYTES),
    ],
)
def test_batch_is_padded_to_whole_blocks(length: int, span: int) -> None:
    assert padded_batch_size(length) == span


piece = st.one_of(
    st.integers(0, 3 * SECTOR_BYTES).map(bytes),
    st.binary(max_size=SECTOR_BYTES),
    st.integers(1, 3 * SECTOR_BYTES).map(lambda size: b"x" * size),
)


def naive_bitmap(body: bytes) -> bytes:
    bits = bytearray(BITMAP_BYTES)
    for index in range(0, len(body), SECTOR_BYTES):
        if any(body[index : index + SECTOR_BYTES]):
            sector = index // SECTOR_BYTES
            bits[sector // 8] |= 1 << sector % 8
    return bytes(bits)


@given(st.lists(piece, max_size=6).map(b"".join))
def test_bitmap_marks_exactly_the_sectors_that_are_not_all_zero(body: bytes) -> None:
    assert nonzero_sectors(body) == naive_bitmap(body)


@pytest.mark.slow
@given(st.lists(piece, min_size=1, max_size=4).map(b"".join), st.data())
def test_unexpectedly_zeroed_sectors_are_detected_as_lost(body: bytes, data: st.DataObject) -> None:
    sectors = range(-(-len(body) // SECTOR_BYTES))
    lost = data.draw(st.sets(st.sampled_from(sectors)) if sectors else st.just(set()))
    stored = bytearray(body)
    for sector in lost:
        end = min(len(body), (sector + 1) * SECTOR_BYTES)
        stored[sector * SECTOR_BYTES : end] = bytes(end - sector * SECTOR_BYTES)
    sector_bytes, _ = batch_header(body)
    header = decode_batch_header(sector_bytes, SEGMENT_ID)
    assert header is not None
    wanted = [
        each for each in sorted(lost) if any(body[each * SECTOR_BYTES : (each + 1) * SECTOR_BYTES])
    ]
    assert lost_sectors(header, bytes(stored)) == wanted
