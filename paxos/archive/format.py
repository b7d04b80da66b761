"""The names and contents of archive files.

A name holds the file's slots and times, so a listing alone shows what can be restored. A file
repeats its name and its cluster's ID, so one that was renamed or copied in is detected.

An archive has one directory per cluster ID. Files are written atomically, and log files may
overlap. Times are microseconds since 1970.

- ``log/A/B/LAST-FIRST-EARLIEST-LATEST-TAG.log`` has the decided slots ``FIRST`` to ``LAST``, up to
  about 4 MiB. ``TAG`` is a CRC-32 of the last value. ``A`` and ``B`` are the millions and thousands
  of ``LAST``.
- ``snapshots/LAST-0-TIME-TIME-TAG.snapshot`` is a snapshot. ``TAG`` is its replicated time, or 0
  below feature level 3, where nothing expires.
- ``owner`` is the owner record; see ``paxos.archive.owner``.

Log files and snapshots have the same four parts:

1. The line ``paxos archive format 1``.
2. A line of JSON: the file's own ``name`` with the cluster ID, the node's ``cluster_file``, the tag
   of the value before the first (``previous``, or -1), and the ``state_digest`` after the last slot
   (or empty). A merged file also has the ``earlier_digests`` of its parts.
3. The body. In a log file, each slot has the length of a results digest (1 byte) and of a record (4
   bytes, big-endian), that digest, and a decided-value record of the write-ahead log.
4. A 16-byte BLAKE2b checksum of everything before it.
"""

from __future__ import annotations

import json
import re
import struct
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import chain
from typing import NamedTuple

from paxos import codec
from paxos.archive.errors import FileDeleted, HistoryCorrupt, HistoryTooNew
from paxos.codec.newer_format import UPGRADE_ADVICE, NewerFormat, names_newer_format
from paxos.core.consensus.records import DecidedRecord
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.snapshot import SnapshotHead
from paxos.replay.record import value_checksum

MAGIC = b"paxos archive format 1\n"
CHECKSUM_BYTES = 16

PIECE_BYTES = 64 * 1024
"""A file is decoded in pieces of this size, because each step of the decoding copies its input."""

_ENTRY_STRUCT = struct.Struct(">BI")  # the lengths of the results digest and of the record
_NAME_PATTERN = re.compile(r".*/(\d{20})" + r"-(\d{1,20})" * 4 + r"\.[a-z]+", re.ASCII)


class Entry(NamedTuple):
    """A decided slot, and the start of the results digest after it, or b"" if that is unknown."""

    slot: Slot
    value: Value
    results_digest: bytes = b""

    @property
    def time(self) -> int:
        """The batch's calendar time in microseconds. 0 for a no-op or a membership change."""
        return self.value.calendar or self.value.stamp or 0


class FileInfo(NamedTuple):
    """What the name of a file says about it.

    Attributes:
        last: Its last slot.
        first: Its first slot, or 0 for a snapshot.
        earliest: The lowest calendar time in it, in microseconds, or 0 if it has none.
        latest: The highest one.
        tag: For a log file, the checksum of its last value. For a snapshot, its replicated time, or
            0 below feature level 3, where that follows the wall clocks.
        size: Its size in bytes. It comes from the listing, and is not part of the name.
    """

    last: Slot
    first: Slot
    earliest: int
    latest: int
    tag: int
    size: int = 0

    @property
    def is_snapshot(self) -> bool:
        """Whether the file is a snapshot."""
        return not self.first

    @property
    def key(self) -> str:
        """The file's path in its cluster's directory."""
        rest = f"-{self.first}-{self.earliest}-{self.latest}-{self.tag}"
        if self.is_snapshot:
            return f"snapshots/{self.last:020}{rest}.snapshot"
        return f"{log_key_prefix(self.last)}{rest}.log"


class Header(NamedTuple):
    """The second line of a file.

    Attributes:
        name: The cluster ID and the file's key, joined by a slash.
        cluster_file: The settings of the node that wrote it, as the text of a ``cluster.toml``.
        previous: The checksum of the value before the first one, or -1 if it is unknown.
        state_digest: The digest of the state after the last slot in hex, or "" if it is unknown.
        earlier_digests: In a merged file, the slot and state digest at the end of its other parts.
    """

    name: str
    cluster_file: str
    previous: int = -1
    state_digest: str = ""
    earlier_digests: tuple[tuple[Slot, str], ...] = ()

    def state_digests(self, last: Slot) -> dict[Slot, str]:
        """Return the known state digests by slot, for a file that ends at ``last``."""
        return {
            slot: each for slot, each in (*self.earlier_digests, (last, self.state_digest)) if each
        }


def log_key_prefix(last: Slot) -> str:
    """Return the start of a log file's key. Keys sort by slot, and directories stay small."""
    return f"log/{last // 10**6:014}/{last // 1000 % 1000:03}/{last:020}"


def parse_key(key: str, size: int = 0) -> FileInfo | None:
    """Return what a key says, or None if no node would have written it."""
    match = _NAME_PATTERN.fullmatch(key)
    file = match and FileInfo._make((*map(int, match.groups()), size))
    return file if file and file.key == key and file.first <= file.last else None


def describe_entries(entries: Sequence[Entry]) -> FileInfo:
    """Return the name of the log file for consecutive entries."""
    times = [time for entry in entries if (time := entry.time)] or [0]
    last = entries[-1]
    return FileInfo(last.slot, entries[0].slot, min(times), max(times), value_checksum(last.value))


def describe_snapshot(head: SnapshotHead) -> FileInfo:
    """Return the name of a snapshot's file."""
    time = head.calendar or head.time
    return FileInfo(head.through, 0, time, time, 0 if head.calendar is None else head.time)


def encode_file(header: Header, body: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the contents of a file."""
    checksum = blake2b(digest_size=CHECKSUM_BYTES)
    fields = {name: value for name, value in header._asdict().items() if value != ()}
    for chunk in chain([MAGIC + json.dumps(fields).encode() + b"\n"], body):
        checksum.update(chunk)
        yield chunk
    yield checksum.digest()


def decode_file(name: str, chunks: Iterator[bytes]) -> tuple[Header, Iterator[bytes]]:
    """Return a file's header and body. Neither is verified until the body is read to its end.

    Args:
        name: The ``Header.name`` that the file must have.
        chunks: Its contents. The first chunk must include the header.

    Raises:
        HistoryCorrupt: The file is invalid. Reading the body raises this too.
    """
    chunks = _split_chunks(chunks)
    start = next(chunks, b"")
    first, _, rest = start.partition(b"\n")
    line, _, rest = rest.partition(b"\n")
    body = _read_body(line, chain([rest], chunks))
    if names_newer_format(start, MAGIC):
        try:
            deque(body, maxlen=0)
        except FileDeleted:
            raise
        except HistoryCorrupt:  # otherwise, it was written with this release's first line
            raise HistoryTooNew(f"it begins with {first.decode()!r}: {UPGRADE_ADVICE}") from None
    if not start.startswith(MAGIC):
        raise HistoryCorrupt("its first line is corrupt")
    try:
        fields = json.loads(line)
        if type(fields) is dict and (unknown := sorted(fields.keys() - Header._fields)):
            deque(body, maxlen=0)
            raise HistoryTooNew(f"its header has the field {unknown[0]!r}: {UPGRADE_ADVICE}")
        header = Header(**fields)
        digests = tuple((int(slot), str(digest)) for slot, digest in header.earlier_digests)
        header = header._replace(earlier_digests=digests)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise HistoryCorrupt("its header is corrupt or truncated") from error
    if header.name != name or tuple(map(type, header)) != (str, str, int, str, tuple):
        raise HistoryCorrupt("its header is corrupt, or belongs to another file or cluster")
    return header, body


def _split_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield pieces of ``PIECE_BYTES``. The first one is longer if the header is."""
    is_first = True
    for chunk in chunks:
        start = 0
        if is_first:
            start = max(PIECE_BYTES, chunk.find(b"\n", chunk.find(b"\n") + 1) + 1)
            is_first = False
            yield chunk[:start]
        for offset in range(start, len(chunk), PIECE_BYTES):
            yield chunk[offset : offset + PIECE_BYTES]
        del chunk  # before the store reads the next one


def _read_body(header_line: bytes, chunks: Iterable[bytes]) -> Iterator[bytes]:
    checksum = blake2b(MAGIC + header_line + b"\n", digest_size=CHECKSUM_BYTES)
    tail = b""
    for chunk in chunks:
        data = tail + chunk
        data, tail = data[:-CHECKSUM_BYTES], data[-CHECKSUM_BYTES:]
        checksum.update(data)
        yield data
    if tail != checksum.digest():
        raise HistoryCorrupt("it is corrupt or truncated: its checksum does not match")


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Return the body of a log file."""
    pieces: list[bytes] = []
    for slot, value, digest in entries:
        record = codec.encode_record(DecidedRecord(slot, value))
        pieces += (_ENTRY_STRUCT.pack(len(digest), len(record)), digest, record)
    return b"".join(pieces)


def decode_entries(file: FileInfo, body: bytes) -> list[Entry]:
    """Decode the body of a log file.

    Raises:
        HistoryCorrupt: It is malformed, or does not hold the slots that its name says.
    """
    entries: list[Entry] = []
    offset = 0
    while offset < len(body):
        try:
            digest_size, record_size = _ENTRY_STRUCT.unpack_from(body, offset)
            start = offset + _ENTRY_STRUCT.size + digest_size
            offset = start + record_size
            record = codec.decode_record(body[start:offset])
        except NewerFormat as error:
            raise HistoryTooNew(str(error)) from error
        except (struct.error, codec.ProtocolError) as error:
            raise HistoryCorrupt(f"an entry is malformed: {error}") from error
        if not isinstance(record, DecidedRecord) or record.slot != file.first + len(entries):
            raise HistoryCorrupt(f"it lacks slot {file.first + len(entries)}")
        entries.append(Entry(record.slot, record.value, body[start - digest_size : start]))
    if not entries or offset != len(body) or describe_entries(entries) != file._replace(size=0):
        raise HistoryCorrupt("its entries do not match its name")
    return entries
