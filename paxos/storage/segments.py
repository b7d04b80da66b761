"""The default write-ahead log (WAL): preallocated segment files with group commit.

Each batch of records takes one durable write. When ``sync`` returns, every record appended before
it survives SIGKILL and power loss.

Design:

- Each segment is a new file that is filled with zeros and synced under a temporary name. Segments
  are never reused. As a result, a sync is one system call that changes no metadata, a full disk is
  detected before a write, and an unwritten sector reads as zeros.
- At startup, the last batch is rewritten to a new segment. Data that a killed process left only in
  the page cache thus becomes durable before the node sends any message. This avoids retrying an
  fsync that may have failed.
- A segment gets its final name only after its header and first batch are durable. The write of that
  batch completes only when the file name is durable too.
- Segments are deleted oldest first, and only after a durable batch in a later segment has recorded
  the compaction. Every batch header repeats the highest promise and the last issued round, so both
  survive the deletion. A segment that holds a peer's latest ``PeerLogRecord`` is kept until a newer
  record for that peer is written.
- On a copy-on-write file system, a write to preallocated space can fail because the disk is full.
  This is not fatal, and the write is not retried in place. Once space is available, the batch goes
  to a new segment. The new segment's header records that the old segment ends before the failed
  write, so any partially written data is ignored. If the node restarts first, recovery either
  discards the batch as torn or finds it complete. Both outcomes are safe, because the batch is the
  last one and no message depended on it.
"""

from __future__ import annotations

import errno
import os
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

from paxos.core.ballot import Ballot
from paxos.core.errors import ensure
from paxos.core.ids import Slot, Voter
from paxos.core.messages import LogEnd
from paxos.core.records import PeerLogRecord, Record
from paxos.storage.base import (
    DataDamaged,
    Identity,
    Loaded,
    StorageError,
    StorageFailed,
    StorageFull,
)
from paxos.storage.batch_body import Tally, frame_record
from paxos.storage.batches import Encoded, Staged, room, slots_of
from paxos.storage.directory import (
    TEMPORARY_SUFFIX,
    start_directory,
    take_directory,
    write_identity,
)
from paxos.storage.disk import Disk, Lock, RealDisk
from paxos.storage.inspection import Inspection, SegmentReport, inspect
from paxos.storage.recovery import Batch, Verdict, judge, place_of
from paxos.storage.rollback_detection import Past
from paxos.storage.segment_file import SegmentFile, find_segments, segment_name
from paxos.storage.segment_format import (
    BLOCK,
    BODY_BYTES_MAX,
    CONTINUES,
    ID_BYTES,
    SECTOR,
    ZEROS,
    SegmentHeader,
    batch_span,
    encode_batch_header,
    encode_segment_header,
    owner_digest,
)
from paxos.storage.snapshot_choice import loaded, resume
from paxos.storage.snapshots import DISK_FULL_ERRNOS, SnapshotFiles, SnapshotFilesMixin

__all__ = [
    "SEGMENT_BYTES",
    "Inspection",
    "SegmentReport",
    "SegmentStorage",
    "create",
    "inspect",
    "open_segments",
]

SEGMENT_BYTES = 16 * 1024 * 1024
"""The default segment size: quick to preallocate, yet large enough that rollover is rare."""

SEGMENT_BYTES_MIN = 4 * BLOCK

SPARE_BYTES = 64 * 1024 * 1024
"""Free space that must remain after a new segment is preallocated.

This applies only after a write to preallocated space has failed because the disk was full.
"""

_FIRST_SEGMENT_BYTES = 2 * BLOCK
"""The size of the segment that ``create`` writes. It holds only batch 1."""


def create(directory: Path, identity: Identity, *, disk: Disk | None = None) -> None:
    """Create a node's data directory by writing batch 1 and then the identity file.

    Call this only once in a node's lifetime.

    Args:
        directory: Created if it does not exist. Otherwise it must be empty.
        identity: The permanent owner. The caller generates its incarnation at random.
        disk: The file system. Defaults to the local one.

    Raises:
        StorageError: The directory is not empty or could not be created.
    """
    disk = RealDisk() if disk is None else disk
    lock = start_directory(disk, directory)
    log = SegmentStorage(disk, directory, identity, lock, _FIRST_SEGMENT_BYTES)
    try:
        log.begin()
        write_identity(disk, directory, identity)
    except OSError as error:
        raise StorageError(f"{directory}: cannot be created: {error.strerror or error}") from error
    finally:
        log.close()


def open_segments(
    directory: Path,
    expected: Identity | None = None,
    *,
    segment_bytes: int = SEGMENT_BYTES,
    disk: Disk | None = None,
) -> SegmentStorage:
    """Open a node's log and lock its directory. Call ``load`` next.

    Args:
        directory: A directory initialized by ``create``.
        expected: The required identity, or None to accept any.
        segment_bytes: The size of new segments.
        disk: The file system. Defaults to the local one.

    Raises:
        WrongIdentity: The directory has no identity, or not the expected one.
        DirectoryInUse: Another process has locked the directory.
        DataDamaged: The identity file is corrupt.
        StorageError: The platform is not supported.
    """
    if segment_bytes < SEGMENT_BYTES_MIN or segment_bytes % BLOCK:
        raise ValueError(
            f"segment_bytes must be a multiple of {BLOCK} and at least {SEGMENT_BYTES_MIN}"
        )
    disk = RealDisk() if disk is None else disk
    lock, identity = take_directory(disk, directory, expected)
    return SegmentStorage(disk, directory, identity, lock, segment_bytes)


class _Closed(NamedTuple):
    """A closed segment. ``highest`` is an upper bound on the slots in it and all earlier ones."""

    number: int
    bytes: int
    highest: Slot


class _Previous(NamedTuple):
    """The reference to the previous segment that a segment header stores."""

    number: int
    id: bytes
    end: int


class SegmentStorage(SnapshotFilesMixin):
    """One node's log in segment files. Use ``open_segments`` to get an instance.

    ``append`` and ``sync`` must be called by one thread at a time. ``reserve`` may run concurrently
    with them.

    Attributes:
        identity: The log's owner.
        torn: One line per incomplete last batch that ``load`` discarded.
    """

    def __init__(
        self, disk: Disk, directory: Path, identity: Identity, lock: Lock, segment_bytes: int
    ) -> None:
        self.identity = identity
        self.torn: tuple[str, ...] = ()
        self._disk = disk
        self._directory = directory
        self._lock: Lock | None = lock
        self._segment_bytes = segment_bytes
        # Maximum body size of a batch, which never spans two segments.
        self._capacity = min(BODY_BYTES_MAX, segment_bytes - BLOCK - SECTOR)
        # The error that writes raise, or None while the log is writable.
        self._refusal: StorageError | None = StorageError("load the log before appending to it")
        self._reserving = threading.Lock()  # guards the next two fields
        self._reserved: SegmentFile | None = None
        self._number = 0  # of the newest published segment
        self._segment: SegmentFile | None = None  # the current segment
        self._offset = BLOCK  # of the next batch in the current segment
        self._ended = False  # whether a write to the current segment hit a full disk
        self._spare_bytes = 0  # free space that must remain after reserving a segment
        # Earlier segments, oldest first. A segment moves to _removable once a durable batch has
        # recorded its compaction, and reserve() then deletes it.
        self._closed: deque[_Closed] = deque()
        self._removable: deque[_Closed] = deque()
        self._compacted: Slot = 0  # the requested compaction point
        self._compacted_durably: Slot = 0
        self._oldest = 1  # oldest retained segment, according to the last durable batch
        self._snapshots = SnapshotFiles(disk, directory, owner_digest(identity), self._fail)
        self._tally = Tally()  # includes the staged records
        self._staged: deque[Staged] = deque()
        # Fields of the last durable batch that the next header repeats.
        self._sequence = 0
        self._checksum = 0
        self._slots: tuple[Slot, Slot] = (0, 0)
        self._highest: Slot = 0
        self._past = Past()
        self._headers: Mapping[int, SegmentHeader] = {}  # of the segments found at startup
        self._peers_in: dict[Voter, int] = {}  # segment of each peer's latest PeerLogRecord

    @property
    def sync_method(self) -> str:
        """The system calls that make a batch durable on this machine."""
        return self._disk.sync_method

    @property
    def disk_bytes(self) -> int:
        """The total size of all segments, including the reserved one, and all snapshots."""
        ahead = (self._segment, self._reserved)
        older = (*self._removable.copy(), *self._closed.copy())
        return (
            sum(each.size for each in ahead if each is not None)
            + sum(each.bytes for each in older)
            + self._snapshots.disk_bytes
        )

    @property
    def room_bytes(self) -> int:
        """Bytes of records that are guaranteed to fit in one sync without a new allocation."""
        current, reserved = self._segment, self._reserved
        if current is None or self._refusal is not None:
            return 0
        left = 0 if self._ended else current.size - self._offset
        if reserved is None:
            return room(left, 0, self._capacity)
        return room(left, reserved.size - BLOCK, self._capacity)

    @property
    def reserve_due(self) -> bool:
        """Whether ``reserve`` has a segment to preallocate or delete."""
        return self._refusal is None and (self._reserved is None or bool(self._removable))

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch, and the random ID of its segment."""
        return self._past.end(self._sequence)

    def lacks(self, end: LogEnd) -> bool:
        """Return whether a batch that was once durable in this log is missing."""
        return self._past.lacks(end)

    def load(self) -> Loaded:
        """Validate the snapshots and the log, discard a torn last batch, and start a new segment.

        If corruption may have destroyed a promise, the log is read but rejects further records.

        Raises:
            DataDamaged: The directory has an identity but no valid batch.
            StorageFull: There is not enough disk space for a new segment.
            StorageFailed: The new segment could not be written.
            StorageError: The log is unreadable, or in the format of another version.
        """
        found, finish = self.start_load()
        finish()
        return found

    def start_load(self) -> tuple[Loaded, Callable[[], None]]:
        """Do the reading of ``load``. Return its result, and a function that does its writing."""
        if self._sequence:
            raise StorageError(f"{self._directory}: load was already called")
        verdict, spoilt = self._read()
        records = verdict.contents.records
        snapshot, compacted_through = resume(
            records,
            self.snapshots,
            spoilt,
            verdict.compacted_through,
            verdict.complete_above,
        )
        found = loaded(
            records,
            snapshot,
            compacted_through,
            (*verdict.findings, *spoilt),
            verdict.contents.unknown,
            verdict.end_lost,
        )
        self._compacted = found.compacted_through
        self.torn = tuple(verdict.torn)
        return found, partial(self._finish_load, verdict)

    def _finish_load(self, verdict: Verdict) -> None:
        try:
            for name in self._disk.names(self._directory):
                if name.endswith(TEMPORARY_SUFFIX):
                    self._disk.remove(self._directory / name)
        except OSError as error:
            raise StorageError(f"{self._directory}: cannot be read: {error}") from error
        if verdict.end_lost:
            self._refusal = DataDamaged(
                f"{self._directory}: the end of the log is corrupt, so a promise may be lost; this"
                " node must never vote again. Replace it with a node that has a new ID"
            )
        else:
            self._rewrite_last_batch(verdict)

    def begin(self) -> None:
        """Write batch 1 to segment 1. Called only by ``create``."""
        self._refusal = None
        self._roll(Staged(), _Previous(0, bytes(ID_BYTES), 0))

    def append(self, records: Sequence[Record]) -> None:
        """Stage records for the next ``sync``. Nothing is written yet."""
        self._require_usable()
        staged, tally, capacity = self._staged, self._tally, self._capacity
        batch = staged[-1] if staged else None
        for record in records:
            framed = frame_record(record)
            slot = tally.note(record)
            if batch is None or batch.flags or batch.size + len(framed) > capacity:
                if len(framed) > capacity:
                    self._stage_pieces(framed, slot)
                    batch = None
                    continue
                batch = Staged()
                staged.append(batch)
            batch.add(framed, slot, tally)
            if type(record) is PeerLogRecord:
                batch.peers.add(record.peer)

    def _stage_pieces(self, framed: bytes, slot: Slot) -> None:
        """Split a record that exceeds the batch capacity across dedicated batches."""
        for start in range(0, len(framed), self._capacity):
            piece = Staged(CONTINUES if start else 0)
            piece.add(framed[start : start + self._capacity], slot, self._tally)
            self._staged.append(piece)

    def sync(self) -> None:
        """Make the staged records durable, in one write unless they exceed the batch capacity.

        Raises:
            StorageFailed: A write or fsync failed. The log is unusable and the process must exit.
            StorageFull: The disk is full. The records stay staged.
        """
        self._require_usable()
        staged = self._staged
        if not staged and self._compacted > self._compacted_durably:
            staged.append(self._empty())
        while staged:
            self._write(staged[0])
            staged.popleft()

    def _empty(self) -> Staged:
        """Return a batch without records, whose only purpose is to write a header."""
        batch = Staged()
        tally = self._tally
        batch.highest, batch.promised, batch.issued = tally.highest, tally.promised, tally.issued
        return batch

    def reserve(self) -> None:
        """Delete compacted segments, and preallocate the next segment unless one is ready.

        Raises:
            StorageFull: The disk is full. Nothing was lost; call again later.
            StorageFailed: The disk failed. Fatal.
        """
        with self._reserving:
            self._require_usable()
            self._remove()
            if self._reserved is None:
                self._reserved = self._preallocate()

    def _remove(self) -> None:
        while self._removable:
            name = segment_name(self._removable[0].number)
            try:
                self._disk.remove(self._directory / name)
            except FileNotFoundError:
                pass  # already deleted, which is allowed for a compacted segment
            except OSError as error:
                self._fail(f"removing {name}", error)
            self._removable.popleft()

    def compact(self, through: Slot) -> None:
        """Make the next batch record that slots at or below ``through`` are compacted.

        ``sync`` writes that batch even if no records are staged. The following ``reserve`` deletes
        the segments that hold only compacted slots.
        """
        self._require_usable()
        self._compacted = max(self._compacted, through)

    def close(self) -> None:
        """Unlock the directory. A reserved segment is deleted at the next startup."""
        with self._reserving:
            self._refusal = StorageError(f"{self._directory}: this log is closed")
            for segment in (self._segment, self._reserved):
                if segment is not None:
                    segment.close()
            self._segment = self._reserved = None
            if self._lock is not None:
                self._lock.release()
                self._lock = None

    def _fail(self, doing: str, error: OSError) -> NoReturn:
        text = (
            f"{self._directory}: {doing} failed: {error.strerror or error}; this process must exit"
            " because the state of the disk is unknown. Check the disk, then restart the node"
        )
        self._refusal = StorageFailed(text)
        raise StorageFailed(text) from error

    # --- recovery -------------------------------------------------------------------------------

    def _read(self) -> tuple[Verdict, list[str]]:
        try:
            spoilt = self._snapshots.find()
            segments = find_segments(self._disk, self._directory)
            verdict = judge(segments, self.identity)
        except OSError as error:
            raise StorageError(f"{self._directory}: cannot be read: {error}") from error
        if not verdict.batches:
            raise DataDamaged(
                f"{self._directory}: the log has no valid batch"
                f" ({'; '.join(verdict.findings) or 'there are no segments'}); replace the node"
                " with one that has a new ID"
            )
        self._number = segments[-1].number
        self._oldest = verdict.oldest_segment
        self._removable.extend(_Closed(each.number, each.size, 0) for each in verdict.left_over)
        self._closed.extend(
            _Closed(each.number, each.bytes, each.highest) for each in verdict.segments
        )
        self._past, self._headers = verdict.past, verdict.headers
        for segment in verdict.segments:
            self._peers_in |= dict.fromkeys(segment.peers, segment.number)
        return verdict, spoilt

    def _rewrite_last_batch(self, verdict: Verdict) -> None:
        """Start this run's first segment with a copy of the last valid batch."""
        last, written = verdict.last, verdict.last_header
        # The newest segment's first batch is valid; otherwise end_lost would be set.
        ensure(last is not None and written is not None, "the log has no last batch")
        assert last is not None
        assert written is not None
        ensure(written.number == last.number, "the last batch is not in the last segment")
        header = last.header
        again = Staged(header.flags)
        again.parts.append(bytes(last.body))
        again.size = header.length
        again.slots = slots_of(last)
        again.highest = header.highest
        again.promised = header.promised
        again.issued = Ballot(header.issued_round, self.identity.node)
        self._tally = Tally(again.promised, again.issued, again.highest)
        self._sequence = header.sequence - 1
        self._checksum = header.previous_checksum
        self._slots = (header.previous_lowest, header.previous_highest)
        # The last batch may exceed the currently configured segment size.
        size = max(self._segment_bytes, BLOCK + header.span)
        self._refusal = None
        self._reserved = self._preallocate(size)
        self._roll(again, _Previous(written.number, written.id, last.offset))
        self._truncate_previous(last)

    def _truncate_previous(self, last: Batch) -> None:
        """Truncate the unused tail of the previous segment to free disk space."""
        path = self._directory / segment_name(last.number)
        try:
            self._disk.truncate(path, last.offset)
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:
                return  # the file keeps its size
            self._fail("truncating the previous run's segment", error)
        for closed in (self._closed, self._removable):
            if closed and closed[-1].number == last.number:
                closed[-1] = closed[-1]._replace(bytes=last.offset)

    # --- writing --------------------------------------------------------------------------------

    def _preallocate(self, size: int | None = None) -> SegmentFile:
        size = self._segment_bytes if size is None else size
        try:
            if self._spare_bytes and self._disk.free_bytes(self._directory) < (
                self._spare_bytes + size
            ):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return SegmentFile(self._disk, self._directory, self._number + 1, size)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                self._fail("reserving a segment", error)
            raise self._full(size) from error

    def _full(self, size: int) -> StorageFull:
        spare = (f" plus {self._spare_bytes} spare bytes") if self._spare_bytes else ""
        return StorageFull(
            f"{self._directory}: not enough disk space for a segment of {size} bytes{spare}; free"
            " up space on this disk"
        )

    def _write(self, batch: Staged) -> None:
        segment, offset = self._segment, self._offset
        assert segment is not None  # the log is loaded
        if not self._ended and offset + batch_span(batch.size) <= segment.size:
            encoded = self._encode(batch, segment)
            try:
                segment.put(encoded.buffers, encoded.length, offset)
            except OSError as error:
                if error.errno not in DISK_FULL_ERRNOS:
                    self._fail(f"writing a batch to {segment_name(segment.number)}", error)
                self._ended, self._spare_bytes = True, SPARE_BYTES
            else:
                self._advance(batch, encoded)
                return
        self._roll(batch, _Previous(segment.number, segment.id, offset))

    def _encode(self, batch: Staged, segment: SegmentFile) -> Encoded:
        compacted = self._compacted
        oldest = self._oldest
        if compacted:
            # The oldest closed segment that may still be needed, or else the current one.
            needed = (each.number for each in self._closed if each.highest > compacted)
            current = segment if self._segment is None else self._segment
            oldest = min([next(needed, current.number), *self._peers_in.values()])
        body = b"".join(batch.parts)
        header, checksum = encode_batch_header(
            body,
            flags=batch.flags,
            segment_id=segment.id,
            sequence=self._sequence + 1,
            previous_checksum=self._checksum,
            previous_slots=self._slots,
            highest=batch.highest,
            promised=batch.promised,
            issued_round=batch.issued.round,
            compacted_through=compacted,
            oldest_segment=oldest,
        )
        length = batch_span(len(body))
        buffers = [header, body, ZEROS[: length - SECTOR - len(body)]]
        return Encoded(buffers, length, checksum, compacted, oldest)

    def _advance(self, batch: Staged, encoded: Encoded) -> None:
        """Update the log's state after a batch has become durable."""
        self._offset += encoded.length
        self._sequence += 1
        self._checksum = encoded.checksum
        self._slots = batch.slots
        self._highest = batch.highest
        self._compacted_durably = encoded.compacted_through
        self._oldest = encoded.oldest_segment
        if batch.peers:
            assert self._segment is not None  # the batch was just written to it
            self._peers_in |= dict.fromkeys(batch.peers, self._segment.number)
        while self._closed and self._closed[0].number < encoded.oldest_segment:
            self._removable.append(self._closed.popleft())

    def _roll(self, batch: Staged, previous: _Previous) -> None:
        """Roll over to a new segment that starts with ``batch``."""
        segment = self._take_reserved()
        header = SegmentHeader(
            segment.number, segment.id, segment.size, *previous, owner_digest(self.identity)
        )
        encoded = self._encode(batch, segment)
        buffers, length = encoded.buffers, encoded.length
        try:
            segment.put([encode_segment_header(header), *buffers], BLOCK + length, 0)
            # Publish last: recovery treats a named segment without a first batch as corrupt.
            segment.publish()
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS and not segment.is_named:
                self._discard_unpublished(segment)
                raise self._full(segment.size) from error
            segment.close()
            self._fail(f"starting {segment_name(segment.number)}", error)
        if self._segment is not None:
            done = self._segment
            self._closed.append(_Closed(done.number, self._mark_end(done), self._highest))
            done.close()
        self._segment = segment
        self._offset = BLOCK
        self._ended = False
        self._past.enter(place_of(header, self._sequence + 1, self._headers))
        self._advance(batch, encoded)

    def _discard_unpublished(self, segment: SegmentFile) -> None:
        """Delete a segment whose first write hit a full disk, and any segment reserved after it."""
        self._spare_bytes = SPARE_BYTES
        with self._reserving:
            segment.discard()
            if self._reserved is not None:
                self._reserved.discard()
                self._reserved = None
            self._number = segment.number - 1

    def _mark_end(self, done: SegmentFile) -> int:
        """Mark a segment as closed by changing its size. Return the new size.

        The next segment is already published. If that file is ever lost, the changed size shows
        recovery that this segment is not the end of the log.
        """
        size = self._offset if self._offset < done.size else done.size + 1
        try:
            self._disk.truncate(self._directory / segment_name(done.number), size)
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:
                return done.size  # only the detection of a lost next segment is affected
            self._fail(f"closing {segment_name(done.number)}", error)
        return size

    def _take_reserved(self) -> SegmentFile:
        with self._reserving:
            segment = self._preallocate() if self._reserved is None else self._reserved
            self._reserved = None
            self._number = segment.number
            return segment
