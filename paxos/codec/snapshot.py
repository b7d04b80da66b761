"""The streaming snapshot format, used on disk, on the wire and in backups.

Equal snapshots encode to equal bytes. Data that is corrupt, truncated, duplicated or spliced from
two snapshots is detected before iteration over the parts ends. At most one chunk is held in memory
at a time.

A snapshot starts with 8 bytes of magic and version (one of the ``SNAPSHOT_VERSION`` constants),
followed by records. Each record consists of:

- its kind (1 byte);
- the length of its body (4 bytes);
- a running CRC-32 of the stream through this record's body, excluding checksums (4 bytes);
- the body: the header, a section name, a fragment of a chunk, or the last fragment of a chunk.

The final record holds the number of preceding records and the total size of their bodies.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from paxos.codec import ProtocolError, decode_configurations, encode_configurations
from paxos.codec.newer_format import UPGRADE_ADVICE, NewerFormat
from paxos.core.config import (
    FEATURE_BATCH_ENTROPY,
    FEATURE_CONSTANT_ROLLBACK,
    FEATURE_EFFECTS,
    FEATURE_HOST_ISOLATION,
)
from paxos.core.errors import PaxosError
from paxos.core.snapshot import Snapshot, SnapshotHead, SnapshotPart

SNAPSHOT_VERSION = 1
"""The format number, stored in the byte after the magic."""

SNAPSHOT_VERSION_CALENDAR = 2
"""The format of snapshots whose header has a calendar time."""

SNAPSHOT_VERSION_LEVEL_10 = 3
"""The format of snapshots at feature level 10. It stops a node that lacks that level.

It is format 2, except that the calendar time is ``_NO_CALENDAR`` if there is none yet.
"""

SNAPSHOT_VERSION_LEVEL_11 = 4
"""The same for feature level 11. Only its number differs from format 3."""

SNAPSHOT_VERSION_LEVEL_12 = 5
"""The same for feature level 12."""

SNAPSHOT_VERSION_LEVEL_13 = 6
"""The same for feature level 13."""

PIECE_BYTES_MAX = 128 * 1024
"""Maximum size of each byte string that ``encode`` yields.

All but the last are at least half this size.
"""

_MAGIC = b"paxsnap"
_SUPPORTED_VERSIONS = range(SNAPSHOT_VERSION, SNAPSHOT_VERSION_LEVEL_13 + 1)
_NO_CALENDAR = 2**64 - 1
_RECORD_HEADER_STRUCT = struct.Struct(">BII")  # kind, body length, running checksum
_RECORD_PREFIX_STRUCT = struct.Struct(">BI")
_HEADER_STRUCT = struct.Struct(">QQQB")  # through, time, log_bytes, length of the results digest
_CALENDAR_TIME_STRUCT = struct.Struct(">Q")
_TRAILER_STRUCT = struct.Struct(">QQ")

_KIND_HEADER, _KIND_SECTION, _KIND_FRAGMENT, _KIND_CHUNK, _KIND_END = range(1, 6)

_BODY_BYTES_MAX = PIECE_BYTES_MAX // 2 - 4096  # leaves space for record headers and section names
_HEADER_BYTES_MAX = 64 * 1024 * 1024
_READ_BUFFER_BYTES = 256 * 1024


class SnapshotInvalid(PaxosError):
    """The data is corrupt or is not a snapshot. The message gives the location."""


class SnapshotTooNew(SnapshotInvalid, NewerFormat):
    """The format number is above this release's. Verify the enclosing file before you report it."""


def encode(snapshot: Snapshot) -> Iterator[bytes]:
    """Yield the encoded snapshot in pieces, reading its parts lazily."""
    magic = _MAGIC + bytes([_format_version(snapshot.head)])
    writer = _Writer(magic)
    pending = bytearray(magic)
    section: str | None = None
    pending += writer.encode_record(_KIND_HEADER, _encode_header(snapshot.head))
    while len(pending) > PIECE_BYTES_MAX:
        yield bytes(pending[:PIECE_BYTES_MAX])
        del pending[:PIECE_BYTES_MAX]
    for part in snapshot.parts():
        if part.section != section:
            section = part.section
            pending += writer.encode_record(_KIND_SECTION, section.encode())
        rest = memoryview(part.chunk)
        while True:
            is_last = len(rest) <= _BODY_BYTES_MAX
            kind = _KIND_CHUNK if is_last else _KIND_FRAGMENT
            if len(pending) > PIECE_BYTES_MAX // 2:
                yield bytes(pending)
                pending.clear()
            pending += writer.encode_record(kind, rest[:_BODY_BYTES_MAX])
            if is_last:
                break
            rest = rest[_BODY_BYTES_MAX:]
    if len(pending) > PIECE_BYTES_MAX // 2:
        yield bytes(pending)
        pending.clear()
    yield bytes(pending + writer.encode_trailer())


def read(size: int, read_at: Callable[[int, int], bytes]) -> Snapshot:
    """Open an encoded snapshot, reading only its header.

    The parts are read lazily, from the start on each iteration.

    Args:
        size: The encoded size in bytes.
        read_at: Called with an offset and a length. Returns up to that many bytes, and at least one
            unless the offset is at the end.

    Raises:
        SnapshotInvalid: The header is invalid. Iterating over the parts also raises this at the
            first corruption, so the parts are complete only if the iteration finishes.
    """

    def pieces() -> Iterator[bytes]:
        offset = 0
        while offset < size:
            piece = read_at(offset, min(_READ_BUFFER_BYTES, size - offset))
            if not piece:
                raise SnapshotInvalid(f"the snapshot ends at byte {offset}, not at {size}")
            yield piece
            offset += len(piece)

    return read_stream(pieces)


def read_stream(pieces: Callable[[], Iterable[bytes]]) -> Snapshot:
    """Open an encoded snapshot lazily. Each call of ``pieces`` must yield it from its start.

    Raises:
        SnapshotInvalid: The header is invalid. A later corruption raises when it is read.
    """

    def parts() -> Iterator[SnapshotPart]:
        reader = _Reader(pieces())
        reader.read_header()
        return reader.read_parts()

    return Snapshot(_Reader(pieces()).read_header(), parts)


def verify(pieces: Iterable[bytes]) -> SnapshotHead:
    """Verify a whole snapshot, given in pieces of any size, and return its header.

    Raises:
        SnapshotInvalid: The snapshot is corrupt.
    """
    reader = _Reader(pieces)
    head = reader.read_header()
    for _ in reader.read_parts():
        pass
    return head


def has_corrupt_format_number(data: bytes) -> bool:
    """Whether a snapshot's checksums show that it was written with another format number."""
    for version in _SUPPORTED_VERSIONS:
        with suppress(SnapshotInvalid):
            _Reader([_MAGIC + bytes([version]), data[len(_MAGIC) + 1 :]]).read_header()
            return version != data[len(_MAGIC)]
    return False


def _format_version(head: SnapshotHead) -> int:
    if any(each.configuration.feature >= FEATURE_BATCH_ENTROPY for each in head.governing):
        return SNAPSHOT_VERSION_LEVEL_13
    if any(each.configuration.feature >= FEATURE_CONSTANT_ROLLBACK for each in head.governing):
        return SNAPSHOT_VERSION_LEVEL_12
    if any(each.configuration.feature >= FEATURE_HOST_ISOLATION for each in head.governing):
        return SNAPSHOT_VERSION_LEVEL_11
    if any(each.configuration.feature >= FEATURE_EFFECTS for each in head.governing):
        return SNAPSHOT_VERSION_LEVEL_10
    return SNAPSHOT_VERSION if head.calendar is None else SNAPSHOT_VERSION_CALENDAR


def _encode_header(head: SnapshotHead) -> bytes:
    digest = head.results_digest
    numbers = _HEADER_STRUCT.pack(head.through, head.time, head.log_bytes, len(digest))
    calendar = _CALENDAR_TIME_STRUCT.pack(_NO_CALENDAR if head.calendar is None else head.calendar)
    if _format_version(head) == SNAPSHOT_VERSION:
        calendar = b""
    return numbers + digest + calendar + encode_configurations(head.governing)


def _decode_header(body: bytes, version: int) -> SnapshotHead:
    try:
        through, time, log_bytes, length = _HEADER_STRUCT.unpack_from(body)
        timeline_offset = _HEADER_STRUCT.size + length
        digest = body[_HEADER_STRUCT.size : timeline_offset]
        calendar = _NO_CALENDAR
        if version != SNAPSHOT_VERSION:
            (calendar,) = _CALENDAR_TIME_STRUCT.unpack_from(body, timeline_offset)
            timeline_offset += _CALENDAR_TIME_STRUCT.size
    except struct.error:
        raise SnapshotInvalid("the snapshot's header is too short") from None
    try:
        timeline = decode_configurations(body[timeline_offset:])
    except ProtocolError as error:
        raise SnapshotInvalid(f"the snapshot's header cannot be read: {error}") from error
    known_calendar = None if calendar == _NO_CALENDAR else calendar
    return SnapshotHead(through, time, log_bytes, digest, timeline, known_calendar)


class _Writer:
    """Frames and counts records, and maintains the running checksum."""

    def __init__(self, magic: bytes) -> None:
        self._checksum = zlib.crc32(magic)
        self._record_count = 0
        self._body_bytes = 0

    def encode_record(self, kind: int, body: bytes | memoryview) -> bytes:
        start = _RECORD_PREFIX_STRUCT.pack(kind, len(body))
        self._checksum = zlib.crc32(body, zlib.crc32(start, self._checksum))
        self._record_count += 1
        self._body_bytes += len(body)
        return b"".join((_RECORD_HEADER_STRUCT.pack(kind, len(body), self._checksum), body))

    def encode_trailer(self) -> bytes:
        return self.encode_record(
            _KIND_END, _TRAILER_STRUCT.pack(self._record_count, self._body_bytes)
        )


class _Reader:
    """Parses and verifies records from a stream of pieces, and reassembles chunks."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._buffer = b""
        self._position = 0
        self._offset = 0  # position in the whole stream
        self._checksum = 0
        self._record_count = 0
        self._body_bytes = 0

    def read_header(self) -> SnapshotHead:
        magic = self._read_exactly(len(_MAGIC) + 1)
        if magic[:-1] != _MAGIC:
            raise SnapshotInvalid("not a snapshot: the magic bytes are missing")
        if magic[-1] not in _SUPPORTED_VERSIONS:
            supported = ", ".join(map(str, _SUPPORTED_VERSIONS))
            text = f"the snapshot has format {magic[-1]}; this release reads {supported}"
            if magic[-1] > _SUPPORTED_VERSIONS[-1]:
                raise SnapshotTooNew(f"{text}: {UPGRADE_ADVICE}")
            raise SnapshotInvalid(text)
        self._checksum = zlib.crc32(magic)
        kind, body = self._read_record(_HEADER_BYTES_MAX)
        if kind != _KIND_HEADER:
            raise SnapshotInvalid("the snapshot does not start with a header")
        return _decode_header(body, magic[-1])

    def read_parts(self) -> Iterator[SnapshotPart]:
        section: str | None = None
        chunk: list[bytes] = []
        while True:
            record_offset, records, total = self._offset, self._record_count, self._body_bytes
            kind, body = self._read_record(_BODY_BYTES_MAX)
            if kind == _KIND_END and body == _TRAILER_STRUCT.pack(records, total) and not chunk:
                break
            if kind == _KIND_SECTION and not chunk:
                section = body.decode(errors="replace")
            elif kind == _KIND_FRAGMENT and section is not None:
                chunk.append(body)
            elif kind == _KIND_CHUNK and section is not None:
                chunk.append(body)
                yield SnapshotPart(section, b"".join(chunk))
                chunk.clear()
            else:
                raise SnapshotInvalid(
                    f"the snapshot has an unexpected record at byte {record_offset}"
                )
        if self._position < len(self._buffer) or any(self._pieces):
            raise SnapshotInvalid(f"the snapshot has trailing data at byte {self._offset}")

    def _read_record(self, body_bytes_max: int) -> tuple[int, bytes]:
        record_offset = self._offset
        kind, length, checksum = _RECORD_HEADER_STRUCT.unpack(
            self._read_exactly(_RECORD_HEADER_STRUCT.size)
        )
        if length > body_bytes_max:
            raise SnapshotInvalid(f"the snapshot is corrupt at byte {record_offset}")
        body = self._read_exactly(length)
        start = _RECORD_PREFIX_STRUCT.pack(kind, length)
        self._checksum = zlib.crc32(body, zlib.crc32(start, self._checksum))
        if checksum != self._checksum:
            raise SnapshotInvalid(f"the snapshot is corrupt at byte {record_offset}")
        self._record_count += 1
        self._body_bytes += length
        return kind, body

    def _read_exactly(self, length: int) -> bytes:
        end = self._position + length
        if end > len(self._buffer):
            pieces, missing = [self._buffer[self._position :]], end - len(self._buffer)
            while missing > 0:
                piece = next(self._pieces, None)
                if piece is None:
                    raise SnapshotInvalid(
                        f"the snapshot is truncated in the field that starts at byte {self._offset}"
                    )
                pieces.append(piece)
                missing -= len(piece)
            self._buffer, self._position, end = b"".join(pieces), 0, length
        data = self._buffer[self._position : end]
        self._position = end
        self._offset += length
        return data
