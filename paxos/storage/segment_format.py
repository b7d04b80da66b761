"""The on-disk format of segment and batch headers, as pure functions over bytes.

A segment starts with a 4 KiB block that holds its header. Each batch starts on a block boundary and
has a one-sector (512-byte) header followed by the body. Disks write a sector atomically, so a
header is never torn. The fields are::

    segment header   magic, checksum, format, number, random ID, size, the previous segment's
                     number, random ID and end, a digest of the identity that owns the log, and
                     whether the log has an end mark
    batch header     magic, checksum, format, flags, body length, the segment's random ID, sequence
                     number, the body's checksum, the previous batch's checksum, the lowest and
                     highest slot of the previous batch, the highest slot ever, the promised ballot,
                     the last issued round, compacted_through, the oldest segment kept, and one bit
                     per sector of the body that is not all zero

A header's checksum covers the rest of its sector, including the body's checksum. The next batch
repeats the header's checksum, forming a chain. The random ID distinguishes this segment's batches
from bytes that only look like one. Integers are big-endian; bit i of the bitmap is bit i % 8 of
byte i // 8.

Headers use format 1, except that the batches of a compacted log use format 2, with the same layout.
A version without compaction would mistake the deleted segments for corruption and then write to the
log. Format 2 makes such a version refuse to start instead.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from dataclasses import dataclass
from typing import NamedTuple

from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.core.consensus.ballot import Ballot
from paxos.core.ids import Slot
from paxos.storage.base import Identity

FORMAT = 1
FORMAT_COMPACTED = 2
"""The format of a batch whose header records a compaction."""

SECTOR_BYTES = 512
BLOCK_BYTES = 4096
ID_BYTES = 16

BITMAP_BYTES = 400
BODY_BYTES_MAX = BITMAP_BYTES * 8 * SECTOR_BYTES
"""Maximum body size of a batch (1.6 MB), set by the bitmap that must fit in the header."""

FLAG_CONTINUATION = 1
"""Flag: the body contains only the continuation of the previous batch's record."""

ZERO_BLOCK = bytes(BLOCK_BYTES)
_ZERO_SECTOR = bytes(SECTOR_BYTES)
_EMPTY_BITMAP = bytes(BITMAP_BYTES)
_FIRST_SECTOR_BITMAP = (1).to_bytes(BITMAP_BYTES, "little")

_SEGMENT_MAGIC = b"MPXS"
_BATCH_MAGIC = b"MPXB"
_CHECKSUM_STRUCT = struct.Struct(">I")
_SEGMENT_HEADER = struct.Struct(">HQ16sQQ16sQ16s?")
_BATCH_HEADER = struct.Struct(">HHI16sQIIQQQQQQQQ400s")
HEADER_FIELDS_OFFSET = len(_BATCH_MAGIC) + _CHECKSUM_STRUCT.size
"""The offset of a header's fields, after the magic and the checksum."""

_FORMAT_STRUCT = struct.Struct(">H")
_BATCH_FORMATS = (FORMAT, FORMAT_COMPACTED)


class UnsupportedFormat(ValueError):
    """A header is valid, but this version does not support its format."""


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The first sector of a segment.

    Attributes:
        number: The segment number. Numbers start at 1 and have no gaps.
        id: A random ID, generated when the segment was reserved.
        size: The preallocated size in bytes.
        previous_number: The number of the previous segment, or 0.
        previous_id: The previous segment's ID.
        previous_end_offset: The previous segment's end offset. Data at or after it is ignored.
        owner: The digest of the identity that owns the log.
        has_end_mark: Whether the log had an end mark when this segment began. The field takes a
            byte that a node of 1.1.0 treats as padding, so both use the same format.
    """

    number: int
    id: bytes
    size: int
    previous_number: int
    previous_id: bytes
    previous_end_offset: int
    owner: bytes
    has_end_mark: bool = False


class BatchHeader(NamedTuple):
    """The first sector of a batch. ``checksum`` covers all other fields of the header."""

    checksum: int
    flags: int
    length: int
    segment_id: bytes
    sequence: int
    body_checksum: int
    previous_checksum: int
    previous_lowest: Slot
    previous_highest: Slot
    highest: Slot
    promised: Ballot
    issued_round: int
    compacted_through: Slot
    oldest_segment: int
    bitmap: bytes

    @property
    def span(self) -> int:
        """Bytes from the start of this batch to the start of the next."""
        return padded_batch_size(self.length)

    def matches(self, body: bytes | memoryview) -> bool:
        """Return whether ``body`` has the length and checksum recorded in this header."""
        return len(body) == self.length and zlib.crc32(body) == self.body_checksum


def owner_digest(identity: Identity) -> bytes:
    """Return the digest of an identity, as stored in segment and snapshot headers."""
    text = f"{identity.cluster}/{identity.node}/{identity.incarnation}".encode("ascii")
    return hashlib.blake2b(text, digest_size=ID_BYTES).digest()


def padded_batch_size(length: int) -> int:
    """Return the on-disk size of a batch with a ``length``-byte body, in bytes, with padding."""
    return -(-(SECTOR_BYTES + length) // BLOCK_BYTES) * BLOCK_BYTES


def encode_header_block(magic: bytes, fields: bytes) -> bytes:
    """Return a block that starts with a checksummed one-sector header.

    Args:
        magic: Four bytes that identify the type of header.
        fields: The header fields, starting with the format number.
    """
    fields = fields.ljust(SECTOR_BYTES - HEADER_FIELDS_OFFSET, b"\0")
    return (magic + _CHECKSUM_STRUCT.pack(zlib.crc32(fields)) + fields).ljust(BLOCK_BYTES, b"\0")


def verify_header(magic: bytes, formats: tuple[int, ...], block: bytes) -> int | None:
    """Validate a header sector and return its checksum, or None if it is invalid.

    Args:
        magic: The expected first four bytes.
        formats: The supported format numbers.
        block: The bytes read. Only the first sector is used.

    Raises:
        UnsupportedFormat: The header is valid, but its format is unsupported.
    """
    sector = block[:SECTOR_BYTES]
    if len(sector) != SECTOR_BYTES or not sector.startswith(magic):
        return None
    (checksum,) = _CHECKSUM_STRUCT.unpack_from(sector, len(magic))
    if checksum != zlib.crc32(memoryview(sector)[HEADER_FIELDS_OFFSET:]):
        return None
    (number,) = _FORMAT_STRUCT.unpack_from(sector, HEADER_FIELDS_OFFSET)
    if number not in formats:
        supported = " and ".join(map(str, formats))
        advice = f"{UPGRADE_ADVICE}, or " if number > max(formats) else ""
        raise UnsupportedFormat(
            f"written in format {number}, but this version reads format {supported}; {advice}run"
            " the version that wrote it"
        )
    return int(checksum)


def encode_segment_header(header: SegmentHeader) -> bytes:
    """Return the first block of a segment."""
    fields = _SEGMENT_HEADER.pack(
        FORMAT,
        header.number,
        header.id,
        header.size,
        header.previous_number,
        header.previous_id,
        header.previous_end_offset,
        header.owner,
        header.has_end_mark,
    )
    return encode_header_block(_SEGMENT_MAGIC, fields)


def decode_segment_header(data: bytes) -> SegmentHeader | None:
    """Decode a segment header. Return None if it is corrupt.

    Raises:
        UnsupportedFormat: The header's format is unsupported.
    """
    if verify_header(_SEGMENT_MAGIC, (FORMAT,), data) is None:
        return None
    _, *fields = _SEGMENT_HEADER.unpack_from(data, HEADER_FIELDS_OFFSET)
    return SegmentHeader(*fields)


def encode_batch_header(
    body: bytes,
    *,
    flags: int,
    segment_id: bytes,
    sequence: int,
    previous_checksum: int,
    previous_slot_range: tuple[Slot, Slot],
    highest: Slot,
    promised: Ballot,
    issued_round: int,
    compacted_through: Slot = 0,
    oldest_segment: int = 1,
) -> tuple[bytes, int]:
    """Return the header sector for ``body``, and its checksum for the next batch to repeat."""
    compacted = compacted_through > 0 or oldest_segment > 1
    fields = _BATCH_HEADER.pack(
        FORMAT_COMPACTED if compacted else FORMAT,
        flags,
        len(body),
        segment_id,
        sequence,
        zlib.crc32(body),
        previous_checksum,
        *previous_slot_range,
        highest,
        *promised,
        issued_round,
        compacted_through,
        oldest_segment,
        nonzero_sectors(body),
    )
    checksum = zlib.crc32(fields)
    return _BATCH_MAGIC + _CHECKSUM_STRUCT.pack(checksum) + fields, checksum


def decode_batch_header(sector: bytes, segment_id: bytes) -> BatchHeader | None:
    """Decode a batch header. Return None if it is invalid or belongs to another segment.

    Raises:
        UnsupportedFormat: The header's format is unsupported.
    """
    checksum = verify_header(_BATCH_MAGIC, _BATCH_FORMATS, sector)
    if checksum is None:
        return None
    fields = _BATCH_HEADER.unpack_from(sector, HEADER_FIELDS_OFFSET)
    if fields[3] != segment_id or fields[2] > BODY_BYTES_MAX:
        return None
    ballot = Ballot(*fields[10:12])
    return BatchHeader._make((checksum, *fields[1:10], ballot, *fields[12:]))


def batch_segment_id(sector: bytes) -> bytes | None:
    """Return the segment ID in a batch header, or None if the header is invalid.

    Raises:
        UnsupportedFormat: The header's format is unsupported.
    """
    if verify_header(_BATCH_MAGIC, _BATCH_FORMATS, sector) is None:
        return None
    return bytes(_BATCH_HEADER.unpack_from(sector, HEADER_FIELDS_OFFSET)[3])


def nonzero_sectors(body: bytes) -> bytes:
    """Return the bitmap of the sectors of ``body`` that are not all zero."""
    if len(body) <= SECTOR_BYTES:
        return _FIRST_SECTOR_BITMAP if any(body) else _EMPTY_BITMAP
    sectors = -(-len(body) // SECTOR_BYTES)
    bits = (1 << sectors) - 1
    # Records rarely contain a whole sector of zeros, so test for that before checking each sector.
    # The last sector may be shorter and needs a separate test.
    if _ZERO_SECTOR in body or not any(body[(sectors - 1) * SECTOR_BYTES :]):
        for index in range(sectors):
            if is_zero(body[index * SECTOR_BYTES : (index + 1) * SECTOR_BYTES]):
                bits &= ~(1 << index)
    return bits.to_bytes(BITMAP_BYTES, "little")


def lost_sectors(header: BatchHeader, stored: bytes) -> list[int]:
    """Return the sectors of a stored body that are all zeros but are marked as nonzero."""
    bits = int.from_bytes(header.bitmap, "little")
    return [
        index
        for index in range(-(-header.length // SECTOR_BYTES))
        if bits >> index & 1 and is_zero(stored[index * SECTOR_BYTES : (index + 1) * SECTOR_BYTES])
    ]


def is_zero(data: bytes) -> bool:
    """Whether every byte is zero."""
    return data.count(0) == len(data)
