"""The disk interface of a simulated node, and a fast in-memory implementation.

A record is first staged, then in flight, then durable. ``SimDisk`` follows the storage contract. At
most one write is in flight, and that write contains every record staged before it started (group
commit). A crash preserves a prefix of the write. ``SimDisk`` cannot be corrupted. To test
corruption, ``log_disk`` runs the production write-ahead log (WAL) on a simulated file system.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Protocol

from paxos.core.consensus.records import Record
from paxos.core.effects import Persist, Send
from paxos.core.ids import Slot
from paxos.core.messages import NO_LOG_END, LogEnd, SnapshotName
from paxos.storage.base import SnapshotWriter, StorageFailed, StorageFull
from paxos.storage.batch_body import retained_records
from paxos.storage.rollback_detection import BatchLocation, LocationHistory, WentBack

RETAINED_SNAPSHOT_COUNT = 2
"""Number of snapshots retained, as the storage interface specifies."""


@dataclass(frozen=True, slots=True)
class DiskContents:
    """The contents of a node's disk at startup.

    Attributes:
        records: All records, in order.
        surviving_records: The trailing records that were not known to be durable before the crash.
        has_torn_write: Whether a torn write was truncated.
        snapshot: The latest intact snapshot, if any.
        compacted_through: Records at or below this slot may have been compacted.
        unknown: Ranges of slots whose accepted values were lost to corruption.
    """

    records: Sequence[Record]
    surviving_records: Sequence[Record] = ()
    has_torn_write: bool = False
    snapshot: SnapshotName | None = None
    compacted_through: Slot = 0
    unknown: tuple[tuple[Slot, Slot], ...] = ()


class NodeDisk(Protocol):
    """A simulated node's storage, which persists across restarts."""

    def stage(self, persist: Persist) -> None:
        """Queue a write behind all earlier ones."""

    def write(self) -> tuple[list[Send], bool]:
        """Release the messages of completed writes, and start a write if none is in flight.

        Returns:
            The messages that may now be sent, and whether an asynchronous write started.
        """

    def complete(self) -> Sequence[Record]:
        """Make the in-flight write durable and return its records.

        Raises:
            StorageFailed: The fsync failed, and the process must exit.
        """

    def fail(self, nth: int = 1) -> None:
        """Make the ``nth`` upcoming fsync fail. 0 cancels a pending failure.

        One call of ``complete`` may perform several fsyncs.
        """

    def set_full(self, full: bool) -> None:
        """Make the disk full except for reserved space, or remove the limit."""

    def has_space(self) -> bool:
        """Return whether another batch will fit, preallocating space as the runtime does."""

    def crash(self, rng: random.Random, power_cut: bool) -> tuple[Sequence[Record], int]:
        """Discard all staged records and possibly part of the in-flight write.

        Args:
            rng: Determines how much of the in-flight write survives.
            power_cut: Whether the machine lost power, as opposed to a process crash.

        Returns:
            The in-flight records known to have survived, and the number that may be lost.
        """

    def load(self) -> DiskContents:
        """Read the disk at startup.

        Raises:
            StorageError: The data is corrupt, and the node must not start.
        """

    # --- copies and rollback detection ---

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch."""

    def lacks(self, end: LogEnd) -> bool:
        """Return whether the log is missing the batch at ``end``, which was once durable."""

    def copy(self) -> NodeDisk:
        """Return a copy of the data directory that can be restored later."""

    def record_peer_position(self, end: LogEnd) -> None:
        """Record how far a peer saw this log reach. ``load`` rejects a log that lacks ``end``."""

    # --- snapshots ---

    def begin_snapshot(self, through: Slot) -> SnapshotWriter:
        """Start writing a snapshot, without affecting durable data."""

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Return a byte range of a durable snapshot.

        Raises:
            LookupError: The snapshot does not exist.
            DataDamaged: The bytes are corrupt.
        """

    def finish_during_crash(self, writer: SnapshotWriter, rng: random.Random) -> None:
        """Try to finish a snapshot during a crash. It may or may not become durable."""

    def compact(self, through: Slot) -> None:
        """Schedule compaction of the records that concern only slots at or below ``through``."""


class SimDisk:
    """A ``NodeDisk`` that stores records in a list."""

    def __init__(self) -> None:
        self.durable_records: list[Record] = []
        self._staged_writes: list[Persist] = []
        self._in_flight_writes: list[Persist] = []
        self._ready_sends: list[Send] = []  # messages whose writes are durable
        self._fail_next_sync = False
        self._is_full = False
        self._snapshots: dict[SnapshotName, bytes] = {}  # oldest first
        self._compacted_through: Slot = 0
        self._compaction_target: Slot = 0  # takes effect with the next write
        self._batch_count = 0  # number of durable batches
        self._history = LocationHistory()
        self._load_count = 0
        self._name = b""  # distinguishes this directory from its copies
        self._peer_reported_position = NO_LOG_END

    def stage(self, persist: Persist) -> None:
        """Queue a write behind all earlier ones."""
        self._staged_writes.append(persist)

    def write(self) -> tuple[list[Send], bool]:
        """Release messages and start a write. A write without records completes immediately."""
        ready_sends = self._ready_sends
        if self._in_flight_writes or not self._staged_writes:
            if ready_sends:
                self._ready_sends = []
            return ready_sends, False
        self._ready_sends = []
        group, self._staged_writes = self._staged_writes, []
        if any(persist.records for persist in group):
            self._in_flight_writes = group
            return ready_sends, True
        for persist in group:
            ready_sends.extend(persist.then)
        return ready_sends, False

    def complete(self) -> Sequence[Record]:
        """Make the in-flight write durable."""
        if self._fail_next_sync:
            raise StorageFailed("the sync failed")
        records: list[Record] = []
        for persist in self._in_flight_writes:
            records.extend(persist.records)
            self._ready_sends.extend(persist.then)
        self._in_flight_writes = []
        self._batch_count += 1
        self.durable_records.extend(records)
        if self._compaction_target > self._compacted_through:
            self._compacted_through = self._compaction_target
            self.durable_records = retained_records(self.durable_records, self._compaction_target)
        return records

    def fail(self, nth: int = 1) -> None:
        """Make the next ``complete`` fail, unless ``nth`` is 0. Each call is a single fsync."""
        self._fail_next_sync = nth > 0

    def set_full(self, full: bool) -> None:
        """Set whether the disk is full."""
        self._is_full = full

    def has_space(self) -> bool:
        """Return whether the disk has free space."""
        return not self._is_full

    def crash(self, rng: random.Random, power_cut: bool) -> tuple[Sequence[Record], int]:
        """Keep a prefix of the in-flight write, or none of it after a power failure."""
        kept = 0 if power_cut else rng.choice((0, rng.randint(0, len(self._in_flight_writes))))
        surviving_records = _collect_records(self._in_flight_writes[:kept])
        lost = len(_collect_records(self._in_flight_writes[kept:])) + len(
            _collect_records(self._staged_writes)
        )
        self._in_flight_writes, self._staged_writes, self._ready_sends = [], [], []
        self._fail_next_sync = False
        self._compaction_target = self._compacted_through
        self._batch_count += bool(surviving_records)
        self.durable_records.extend(surviving_records)
        return surviving_records, lost

    def load(self) -> DiskContents:
        """Return the durable records and the latest snapshot."""
        self._load_count += 1
        self._history.add(
            BatchLocation(self._batch_count + 1, b"%d%s" % (self._load_count, self._name))
        )
        if self.lacks(self._peer_reported_position):
            raise WentBack(f"the log lacks {self._peer_reported_position}")
        latest = max(self._snapshots, default=None)
        return DiskContents(
            self.durable_records, snapshot=latest, compacted_through=self._compacted_through
        )

    # --- copies and rollback detection ---

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch, and the process run that wrote it."""
        return self._history.end(self._batch_count)

    def lacks(self, end: LogEnd) -> bool:
        """Return whether the log is missing the batch at ``end``, which was once durable."""
        return self._history.lacks(end)

    def copy(self) -> SimDisk:
        """Return a new disk with this disk's durable contents."""
        clone = deepcopy(self)
        clone.mark_as_copy()
        return clone

    def record_peer_position(self, end: LogEnd) -> None:
        """Record a log position reported by a peer."""
        self._peer_reported_position = end

    def mark_as_copy(self) -> None:
        """Discard volatile state, and make later log positions differ from the original's."""
        self._staged_writes, self._in_flight_writes, self._ready_sends = [], [], []
        self._fail_next_sync = False
        self._compaction_target = self._compacted_through
        self._name += b"'"

    # --- snapshots ---

    def begin_snapshot(self, through: Slot) -> SnapshotWriter:
        """Start writing a snapshot."""
        if self._is_full:
            raise StorageFull("no room for a snapshot")
        return _SnapshotWriter(self, through)

    def store_snapshot(self, name: SnapshotName, data: bytes) -> None:
        """Store a durable snapshot, retaining only the latest two."""
        self._snapshots[name] = data
        for old in sorted(self._snapshots)[:-RETAINED_SNAPSHOT_COUNT]:
            del self._snapshots[old]

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Return a byte range of a snapshot."""
        return self._snapshots[name][offset : offset + length]

    def finish_during_crash(self, writer: SnapshotWriter, rng: random.Random) -> None:
        """Make the snapshot durable."""
        writer.finish()

    def compact(self, through: Slot) -> None:
        """Compact the log during the next write."""
        self._compaction_target = max(self._compaction_target, through)


class _SnapshotWriter:
    """A snapshot that is being written. Implements ``SnapshotWriter``."""

    def __init__(self, disk: SimDisk, through: Slot) -> None:
        self._disk = disk
        self._last_slot = through
        self._data = bytearray()

    @property
    def size(self) -> int:
        """Bytes written so far."""
        return len(self._data)

    @property
    def digest(self) -> bytes:
        """The 16-byte BLAKE2b digest of the bytes written."""
        return hashlib.blake2b(self._data, digest_size=16).digest()

    def write(self, data: bytes) -> None:
        """Append data."""
        self._data += data

    def finish(self) -> SnapshotName:
        """Make the snapshot durable."""
        data = bytes(self._data)
        name = SnapshotName(self._last_slot, len(data), self.digest)
        self._disk.store_snapshot(name, data)
        return name

    def abandon(self) -> None:
        """Do nothing, because an unfinished snapshot exists only in this object."""


def _collect_records(writes: Sequence[Persist]) -> list[Record]:
    return [record for persist in writes for record in persist.records]
