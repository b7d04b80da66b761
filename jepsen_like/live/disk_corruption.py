"""Bit rot injection: selecting and overwriting bytes in a data directory.

The directory is read and modified without locking, as ``dd`` would, while the node may be running.
Whether a target lies inside a decided slot's record is determined before the write, since the
record cannot be parsed afterward.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from paxos.core.consensus.records import AcceptedRecord, DecidedRecord
from paxos.core.ids import Slot
from paxos.storage.base import DataDamaged
from paxos.storage.batch_body import frame_record, read_records
from paxos.storage.directory import IDENTITY_FILE_NAME
from paxos.storage.read_only import read_snapshot_file
from paxos.storage.segment_format import (
    BLOCK_BYTES,
    FLAG_CONTINUATION,
    SECTOR_BYTES,
    BatchHeader,
    decode_batch_header,
    decode_segment_header,
    is_zero,
)
from paxos.storage.snapshots import SnapshotCorrupt, parse_snapshot_name

CorruptionTarget = Literal["decided", "snapshot", "anywhere", "end"]
"""The target of corruption.

"decided" is a decided slot's record that no snapshot covers. "snapshot" is a snapshot file.
"anywhere" is any written byte. "end" is the last batch, which may contain a promise.
"""

CORRUPTION_SIZES_BYTES = (4, 64, 512)
"""The possible numbers of bytes to overwrite.

The minimum is 4, because a shorter random sequence might equal the original bytes.
"""


class ByteRange(NamedTuple):
    """A byte range in a file. ``decided`` is whether it lies within a decided slot's record."""

    file: Path
    offset: int
    length: int
    decided: bool


class Batch(NamedTuple):
    """A batch in a log segment, with its offset and header."""

    file: Path
    offset: int
    header: BatchHeader


@dataclass(slots=True)
class Corruption:
    """An overwritten byte range and the bytes written."""

    byte_range: ByteRange
    data: bytes

    def is_present(self) -> bool:
        """Return whether the file still exists and contains the corrupt bytes."""
        byte_range = self.byte_range
        try:
            with byte_range.file.open("rb") as file:
                file.seek(byte_range.offset)
                return file.read(byte_range.length) == self.data
        except FileNotFoundError:
            return False


def corrupt(byte_range: ByteRange, rng: random.Random) -> Corruption:
    """Overwrite a byte range with random bytes, even if the file is in use.

    Raises:
        FileNotFoundError: The file no longer exists.
    """
    descriptor = os.open(byte_range.file, os.O_RDWR)
    try:
        before = os.pread(descriptor, byte_range.length, byte_range.offset)
        while (data := rng.randbytes(byte_range.length)) == before:
            pass
        os.pwrite(descriptor, data, byte_range.offset)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    return Corruption(byte_range, data)


def pick_range(
    directory: Path, target: CorruptionTarget, decided_through: Slot, rng: random.Random
) -> ByteRange | None:
    """Return a random range of intact data to corrupt, or None if ``target`` has no target.

    Args:
        directory: A data directory with a segmented log.
        target: The type of target.
        decided_through: The node's decided watermark.
        rng: The source of randomness.
    """
    snapshots = sorted(directory.glob("snapshot-*.snap"))
    if target == "snapshot":
        return _pick_range_in_file(rng.sample(snapshots, len(snapshots)), rng)
    batches = list(find_batches(directory))
    if target == "decided":
        after_slot = latest_snapshot_slot(directory)
        # The last batch may contain a Paxos promise, so it is corrupted only if ``set_targets`` is
        # "end".
        return _pick_decided_range(batches[:-1], after_slot, decided_through, rng)
    if target == "end":
        return _pick_range_in_batch(batches[-1:], decided_through, rng)
    segments = sorted({batch.file for batch in batches})
    chosen = rng.choice([*segments, *snapshots, directory / IDENTITY_FILE_NAME])
    if chosen not in segments:
        return _pick_range_in_file([chosen], rng)
    candidates = [batch for batch in batches if batch.file == chosen]
    return _pick_range_in_batch(rng.sample(candidates, len(candidates)), decided_through, rng)


def latest_snapshot_slot(directory: Path) -> Slot:
    """Return the slot of the latest snapshot file, or 0 if there is none."""
    return max(
        (int(path.name.split("-")[1]) for path in directory.glob("snapshot-*.snap")), default=0
    )


def find_batches(directory: Path) -> Iterator[Batch]:
    """Yield the log's batches that have valid headers, in order."""
    for path in sorted(directory.glob("segment-*.log")):
        try:
            with path.open("rb", buffering=0) as file:
                yield from _read_segment_batches(path, file.fileno())
        except FileNotFoundError:
            continue  # the node has just removed it


def _read_segment_batches(path: Path, descriptor: int) -> Iterator[Batch]:
    head = decode_segment_header(os.pread(descriptor, BLOCK_BYTES, 0))
    if head is None:
        return
    offset = BLOCK_BYTES
    while sector := os.pread(descriptor, SECTOR_BYTES, offset):
        header = decode_batch_header(sector, head.id)
        if header is not None:
            yield Batch(path, offset, header)
            offset += header.span
        elif is_zero(sector):
            return
        else:
            offset += BLOCK_BYTES  # skip a block of an already corrupt batch


def _pick_range_in_batch(
    batches: Sequence[Batch], decided_through: Slot, rng: random.Random
) -> ByteRange | None:
    """Return a random range inside the first intact batch."""
    batch = next((each for each in batches if each.header.matches(read_body(each))), None)
    if batch is None:
        return None
    batch_bytes = SECTOR_BYTES + batch.header.length
    length = min(rng.choice(CORRUPTION_SIZES_BYTES), batch_bytes)
    offset = batch.offset + rng.randrange(batch_bytes - length + 1)
    decided = any(
        each.offset <= offset and offset + length <= each.offset + each.length
        for each in iter_record_ranges(batch, 0, decided_through)
    )
    return ByteRange(batch.file, offset, length, decided)


def _pick_decided_range(
    batches: Sequence[Batch], after_slot: Slot, last_slot: Slot, rng: random.Random
) -> ByteRange | None:
    for batch in rng.sample(batches, len(batches)):
        records = list(iter_record_ranges(batch, after_slot, last_slot))
        if records:
            record = rng.choice(records)
            length = min(rng.choice(CORRUPTION_SIZES_BYTES), record.length)
            offset = record.offset + rng.randrange(record.length - length + 1)
            return ByteRange(record.file, offset, length, True)
    return None


def read_body(batch: Batch) -> bytes:
    """Return the bytes that follow a batch's header."""
    with batch.file.open("rb") as file:
        file.seek(batch.offset + SECTOR_BYTES)
        return file.read(batch.header.length)


def iter_record_ranges(batch: Batch, after_slot: Slot, last_slot: Slot) -> Iterator[ByteRange]:
    """Yield the ranges of the records that hold values for slots in (above, through]."""
    body = read_body(batch)
    if batch.header.flags & FLAG_CONTINUATION or not batch.header.matches(body):
        return
    records, _ = read_records(body)
    offset = batch.offset + SECTOR_BYTES
    for record in records:
        length = len(frame_record(record))
        if (
            isinstance(record, AcceptedRecord | DecidedRecord)
            and after_slot < record.slot <= last_slot
        ):
            yield ByteRange(batch.file, offset, length, True)
        offset += length


def _pick_range_in_file(files: Sequence[Path], rng: random.Random) -> ByteRange | None:
    """Return a random range inside the first intact file."""
    file = next((each for each in files if _is_intact(each)), None)
    if file is None:
        return None
    size = file.stat().st_size
    length = min(rng.choice(CORRUPTION_SIZES_BYTES), size)
    return ByteRange(file, rng.randrange(size - length + 1), length, False)


def _is_intact(file: Path) -> bool:
    name = parse_snapshot_name(file.name)
    if name is None:
        return True  # the identity file is intact, since the node is running
    try:
        for _ in read_snapshot_file(file.parent, name):
            pass
    except SnapshotCorrupt, DataDamaged, LookupError:
        return False  # corrupt, or unverifiable without the identity file
    return True
