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

from paxos.core.ids import Slot
from paxos.core.records import AcceptedRecord, DecidedRecord
from paxos.storage.base import DataDamaged
from paxos.storage.batch_body import frame_record, read_records
from paxos.storage.directory import IDENTITY_NAME
from paxos.storage.read_only import read_snapshot_file
from paxos.storage.segment_format import (
    BLOCK,
    CONTINUES,
    SECTOR,
    BatchHeader,
    decode_batch_header,
    decode_segment_header,
    is_zero,
)
from paxos.storage.snapshots import SnapshotSpoilt, snapshot_name

Aim = Literal["decided", "snapshot", "anywhere", "end"]
"""The target of corruption.

"decided" is a decided slot's record that no snapshot covers. "snapshot" is a snapshot file.
"anywhere" is any written byte. "end" is the last batch, which may contain a promise.
"""

LENGTHS = (4, 64, 512)
"""The possible numbers of bytes to overwrite.

The minimum is 4, because a shorter random sequence might equal the original bytes.
"""


class Place(NamedTuple):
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
class Hit:
    """An overwritten byte range and the bytes written."""

    place: Place
    data: bytes

    def stands(self) -> bool:
        """Return whether the file still exists and contains the corrupt bytes."""
        place = self.place
        try:
            with place.file.open("rb") as file:
                file.seek(place.offset)
                return file.read(place.length) == self.data
        except FileNotFoundError:
            return False


def hit(place: Place, rng: random.Random) -> Hit:
    """Overwrite a byte range with random bytes, even if the file is in use.

    Raises:
        FileNotFoundError: The file no longer exists.
    """
    descriptor = os.open(place.file, os.O_RDWR)
    try:
        before = os.pread(descriptor, place.length, place.offset)
        while (data := rng.randbytes(place.length)) == before:
            pass
        os.pwrite(descriptor, data, place.offset)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    return Hit(place, data)


def find_place(
    directory: Path, aim: Aim, decided_through: Slot, rng: random.Random
) -> Place | None:
    """Return a random range of intact data to corrupt, or None if ``aim`` has no target.

    Args:
        directory: A data directory with a segmented log.
        aim: The type of target.
        decided_through: The node's decided watermark.
        rng: The source of randomness.
    """
    snapshots = sorted(directory.glob("snapshot-*.snap"))
    if aim == "snapshot":
        return _place_in(rng.sample(snapshots, len(snapshots)), rng)
    batches = list(find_batches(directory))
    if aim == "decided":
        above = latest_snapshot(directory)
        # The last batch may contain a Paxos promise, so it is corrupted only if ``aim`` is "end".
        return _decided_place(batches[:-1], above, decided_through, rng)
    if aim == "end":
        return _aimed(batches[-1:], decided_through, rng)
    segments = sorted({batch.file for batch in batches})
    chosen = rng.choice([*segments, *snapshots, directory / IDENTITY_NAME])
    if chosen not in segments:
        return _place_in([chosen], rng)
    inside = [batch for batch in batches if batch.file == chosen]
    return _aimed(rng.sample(inside, len(inside)), decided_through, rng)


def latest_snapshot(directory: Path) -> Slot:
    """Return the slot of the latest snapshot file, or 0 if there is none."""
    return max(
        (int(path.name.split("-")[1]) for path in directory.glob("snapshot-*.snap")), default=0
    )


def find_batches(directory: Path) -> Iterator[Batch]:
    """Yield the log's batches that have valid headers, in order."""
    for path in sorted(directory.glob("segment-*.log")):
        try:
            with path.open("rb", buffering=0) as file:
                yield from _batches_of(path, file.fileno())
        except FileNotFoundError:
            continue  # the node has just removed it


def _batches_of(path: Path, descriptor: int) -> Iterator[Batch]:
    head = decode_segment_header(os.pread(descriptor, BLOCK, 0))
    if head is None:
        return
    offset = BLOCK
    while sector := os.pread(descriptor, SECTOR, offset):
        header = decode_batch_header(sector, head.id)
        if header is not None:
            yield Batch(path, offset, header)
            offset += header.span
        elif is_zero(sector):
            return
        else:
            offset += BLOCK  # skip a block of an already corrupt batch


def _aimed(batches: Sequence[Batch], decided_through: Slot, rng: random.Random) -> Place | None:
    """Return a random range inside the first intact batch."""
    batch = next((each for each in batches if each.header.matches(body_of(each))), None)
    if batch is None:
        return None
    written = SECTOR + batch.header.length
    length = min(rng.choice(LENGTHS), written)
    offset = batch.offset + rng.randrange(written - length + 1)
    decided = any(
        each.offset <= offset and offset + length <= each.offset + each.length
        for each in records_of(batch, 0, decided_through)
    )
    return Place(batch.file, offset, length, decided)


def _decided_place(
    batches: Sequence[Batch], above: Slot, through: Slot, rng: random.Random
) -> Place | None:
    for batch in rng.sample(batches, len(batches)):
        records = list(records_of(batch, above, through))
        if records:
            record = rng.choice(records)
            length = min(rng.choice(LENGTHS), record.length)
            offset = record.offset + rng.randrange(record.length - length + 1)
            return Place(record.file, offset, length, True)
    return None


def body_of(batch: Batch) -> bytes:
    """Return the bytes that follow a batch's header."""
    with batch.file.open("rb") as file:
        file.seek(batch.offset + SECTOR)
        return file.read(batch.header.length)


def records_of(batch: Batch, above: Slot, through: Slot) -> Iterator[Place]:
    """Yield the ranges of the records that hold values for slots in (above, through]."""
    body = body_of(batch)
    if batch.header.flags & CONTINUES or not batch.header.matches(body):
        return
    records, _ = read_records(body)
    offset = batch.offset + SECTOR
    for record in records:
        length = len(frame_record(record))
        if isinstance(record, AcceptedRecord | DecidedRecord) and above < record.slot <= through:
            yield Place(batch.file, offset, length, True)
        offset += length


def _place_in(files: Sequence[Path], rng: random.Random) -> Place | None:
    """Return a random range inside the first intact file."""
    file = next((each for each in files if _is_sound(each)), None)
    if file is None:
        return None
    size = file.stat().st_size
    length = min(rng.choice(LENGTHS), size)
    return Place(file, rng.randrange(size - length + 1), length, False)


def _is_sound(file: Path) -> bool:
    name = snapshot_name(file.name)
    if name is None:
        return True  # the identity file is intact, since the node is running
    try:
        for _ in read_snapshot_file(file.parent, name):
            pass
    except (SnapshotSpoilt, DataDamaged, LookupError):
        return False  # corrupt, or unverifiable without the identity file
    return True
