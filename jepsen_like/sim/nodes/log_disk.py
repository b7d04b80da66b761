"""The production write-ahead log (WAL) and its writer on a simulated file system.

This disk exposes production code to torn writes, directory entries lost in a power failure, failed
fsyncs, full disks and damaged files. It checks the storage contract on every load: either all
durable records are recovered in order, or the log reports corruption. In both cases, no vote or
promise of any earlier life may be forgotten.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from copy import deepcopy
from pathlib import Path
from typing import TYPE_CHECKING, cast

from jepsen_like.sim.invariants import Violation, require
from jepsen_like.sim.nodes.disk import DiskContents
from jepsen_like.sim.nodes.log_damage import LogDamage
from jepsen_like.sim.nodes.synced_votes import SyncedVotes
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    PeerLogRecord,
    Record,
    replay,
)
from paxos.core.effects import Persist, Send
from paxos.core.ids import Slot, Voter
from paxos.core.limits import Limits
from paxos.core.messages import NO_LOG_END, LogEnd, SnapshotName
from paxos.runtime.disk.log_writer import CONFIG_CHANGE_BYTES_MAX, WRITE_OVERHEAD_BYTES, LogWriter
from paxos.storage.base import (
    DataDamaged,
    DirectoryInUse,
    Identity,
    Loaded,
    SnapshotWriter,
    StorageError,
    StorageFull,
)
from paxos.storage.rollback_detection import WentBack
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import SegmentStorage, create, open_segments
from paxos.testing.disk import Crashed, ModelDisk

if TYPE_CHECKING:
    from paxos.storage.base import Storage

SEGMENT_BYTES_MIN = 16 * BLOCK_BYTES
"""Minimum segment size. It is small, so that a run uses many segments.

A segment is made larger if needed, to hold twice the free space that the node must reserve.
"""

CRASH_STEP_CHOICES = (0, 1, 1, 1, 2, 4)
"""Choices for the I/O step at which a write crashes, usually between the write and its fsync."""

CLUSTER_ID = "00c0ffee"
"""The simulated cluster's id."""

UNREACHABLE_SYNC_COUNT = 2**62
"""An fsync count that no run reaches."""

DATA_DIRECTORY = Path("/data")


class _IdGenerator:
    """A deterministic ID generator, shared by copies of a disk so that no ID repeats."""

    def __init__(self, seed: str) -> None:
        self._rng = random.Random(seed)

    def __call__(self, size: int) -> bytes:
        return self._rng.randbytes(size)

    def __deepcopy__(self, _: object) -> _IdGenerator:
        return self


class LogDisk:
    """A ``NodeDisk`` with a real data directory layout on a simulated file system.

    Args:
        voter: The owner of the directory.
        limits: Determine how much free space the node must reserve.
        changes: Whether to also reserve space for a membership change, which makes segments larger.

    Attributes:
        damage: Damages the files while the node is down.
    """

    def __init__(self, voter: Voter, limits: Limits, changes: bool = False) -> None:
        self._identity = Identity(CLUSTER_ID, voter.node, voter.incarnation)
        self._disk = ModelDisk()
        self._disk.random_bytes = _IdGenerator(f"{voter.node} {voter.incarnation}")
        largest = max(limits.batch_bytes_max, limits.submission_bytes_max)
        self._free_bytes_min = (
            max(largest, CONFIG_CHANGE_BYTES_MAX * changes) + WRITE_OVERHEAD_BYTES
        )
        self._segment_bytes = max(
            SEGMENT_BYTES_MIN, -(-2 * self._free_bytes_min // BLOCK_BYTES) * BLOCK_BYTES
        )
        create(DATA_DIRECTORY, self._identity, disk=self._disk)
        self._durable_records: list[Record] = []  # all records reported as durable
        self._durable_batch = 0  # the number of the last batch reported as durable
        self._staged_records: list[Record] = []  # staged or in flight
        self._unsynced_records: list[Record] = []  # in flight at the last crash
        self._peer_reported_position = NO_LOG_END  # log position reported by a peer
        self._synced_votes = SyncedVotes()
        self.damage = LogDamage(self._disk, DATA_DIRECTORY, self._identity)
        self._storage: SegmentStorage | None = None
        self._writer: LogWriter | None = None
        self._sync: _DeferredSync | None = None

    # --- node operations ---

    def load(self) -> DiskContents:
        """Open and read the log, and check it against the records known to be durable."""
        storage = open_segments(
            DATA_DIRECTORY, self._identity, segment_bytes=self._segment_bytes, disk=self._disk
        )
        self._storage = storage
        try:
            loaded = storage.load()
            if loaded.damage is not None and loaded.damage.hides_promise:
                raise DataDamaged("; ".join(loaded.damage.findings))
        except StorageFull:
            self.close()
            raise
        except StorageError as error:
            require(
                self.damage.may_hide_promise,
                10,
                "n{} refuses a log whose end is intact: {}",
                self._identity.node,
                error,
            )
            self.close()
            raise
        if storage.lacks(self._peer_reported_position):
            self.close()
            raise WentBack(f"the log lacks {self._peer_reported_position}")
        if storage.log_end.batch == self._durable_batch:
            self._unsynced_records = []  # all are lost, even if older records are equal to them
        surviving_records = self._check_loaded_records(loaded)
        unknown = () if loaded.damage is None else loaded.damage.unknown
        state = replay(loaded.records, None, loaded.compacted_through, unknown)
        loss = self._synced_votes.find_loss(state)
        require(not loss, 10, "n{} {}", self._identity.node, loss)
        self._synced_votes.add(loaded.records)
        self._durable_records, self._unsynced_records = list(loaded.records), []
        self._durable_batch = storage.log_end.batch
        self._sync = _DeferredSync(storage)
        # The writer uses only ``append`` and ``room_bytes`` of its storage.
        self._writer = LogWriter(cast("Storage", self._sync), self._sync)
        return DiskContents(
            self._durable_records,
            surviving_records,
            bool(storage.torn),
            loaded.snapshot,
            loaded.compacted_through,
            unknown,
        )

    def _check_loaded_records(self, loaded: Loaded) -> Sequence[Record]:
        """Check the loaded records against the durable ones, and return any extra records."""
        node, damage = self._identity.node, loaded.damage
        require(
            damage is None or self.damage.is_damaged,
            10,
            "n{}: crash seen as corruption: {}",
            node,
            damage,
        )
        kept, surviving_records = self._split_unsynced_tail(loaded)
        text = "n{} recovered {} records that differ from the {} that were durable"
        if damage is None and not loaded.compacted_through:
            found = list(kept)
            require(
                found == self._durable_records,
                7,
                text,
                node,
                len(found),
                len(self._durable_records),
            )
        elif damage is None:
            expected = [
                each
                for each in self._durable_records
                if _has_value_above(each, loaded.compacted_through)
            ]
            found = [each for each in kept if _has_value_above(each, loaded.compacted_through)]
            require(found == expected, 7, text, node, len(found), len(expected))
        else:
            self._check_corrupt_log(
                kept, surviving_records, loaded.compacted_through, damage.unknown
            )
        return surviving_records

    def _check_corrupt_log(
        self,
        kept: Sequence[Record],
        surviving_records: Sequence[Record],
        above: Slot,
        unknown: Sequence[tuple[Slot, Slot]],
    ) -> None:
        """Check that a corrupt log preserves every slot that it does not report as unknown.

        A slot is exempt if a record in ``surviving_records`` rewrote it. Such a record was written
        after the corruption, so it repairs the slot.
        """
        before, after = replay(self._durable_records).held, replay(kept).held
        repaired_entries = replay(surviving_records).held
        text = "n{} held {} in slot {}, lost it to corruption, and does not report the loss"
        for slot, entry in before.items():
            if slot <= above or any(first <= slot <= last for first, last in unknown):
                continue
            if slot in repaired_entries:
                continue
            found = after.get(slot)
            same = found is not None and found.value == entry.value
            require(same, 10, text, self._identity.node, entry.value, slot)

    def _split_unsynced_tail(self, loaded: Loaded) -> tuple[Sequence[Record], Sequence[Record]]:
        """Return the earlier records, and those that survived the last crash although unsynced.

        The latter are the longest prefix of ``_unsynced_records`` with which the log ends. Loading
        omits the values of compacted slots, which a very slow fsync can have among them. A write
        that compacts the log may end with copies of peer records, which the log adds by itself.
        """
        records, unsynced = loaded.records, self._unsynced_records
        visible_indexes = [
            index
            for index, each in enumerate(unsynced)
            if not _has_value_above(each, 0) or _has_value_above(each, loaded.compacted_through)
        ]
        ends = [len(records)]
        while loaded.compacted_through and ends[-1] and self._may_repeat(records[ends[-1] - 1]):
            ends.append(ends[-1] - 1)
        for count in range(len(visible_indexes), 0, -1):
            prefix = [unsynced[index] for index in visible_indexes[:count]]
            for end in ends:
                if count <= end and list(records[end - count : end]) == prefix:
                    return records[: end - count], unsynced[: visible_indexes[count - 1] + 1]
        return records, ()

    def _may_repeat(self, record: Record) -> bool:
        """Return whether this is a peer record that the log was given before the last crash."""
        return isinstance(record, PeerLogRecord) and (
            record in self._durable_records or record in self._unsynced_records
        )

    def stage(self, persist: Persist) -> None:
        """Queue a write in the writer."""
        self._staged_records += persist.records
        self._require_writer().stage(persist)

    def write(self) -> tuple[list[Send], bool]:
        """Run one step of the writer."""
        writer, sync = self._require_writer(), self._require_sync()
        before = writer.syncs
        released = writer.write()
        return released, writer.syncs > before and not sync.finished()

    def complete(self) -> Sequence[Record]:
        """Complete the in-flight fsync."""
        sync = self._require_sync()
        try:
            records = sync.complete()
        except StorageFull as error:
            text = "n{} wrote records that did not fit on the disk: {}"
            raise Violation(0, text.format(self._identity.node, error)) from error
        self._durable_records += records
        self._synced_votes.add(records)
        self._durable_batch = self.log_end.batch
        del self._staged_records[: len(records)]
        return records

    def has_space(self) -> bool:
        """Preallocate space as the runtime does, and return whether another batch fits."""
        storage = self._storage
        if storage is None:
            return True
        if storage.room_bytes >= self._free_bytes_min and not storage.reserve_due:
            return True
        try:
            storage.reserve()
        except StorageFull:
            return False
        return storage.room_bytes >= self._free_bytes_min

    def crash(self, rng: random.Random, power_cut: bool) -> tuple[Sequence[Record], int]:
        """Crash, possibly during a write. The next ``load`` determines which records survived."""
        if self._storage is None:
            return (), 0
        sync = self._require_sync()
        self._unsynced_records = list(sync.records)
        if not sync.finished():
            self._disk.crash_at(self._disk.steps + rng.choice(CRASH_STEP_CHOICES))
            try:
                sync.complete()
            except Crashed, StorageError:
                pass  # the write is torn or never started
        if power_cut:
            survival_rate = rng.choice((0.0, 0.5, 1.0))
            self._disk.power_cut(
                [each for each in self._disk.unsynced() if rng.random() < survival_rate]
            )
        else:
            self._disk.kill()
        staged, self._staged_records = self._staged_records, []
        self._storage = self._writer = self._sync = None
        return (), len(staged)

    # --- copies and rollback detection ---

    @property
    def log_end(self) -> LogEnd:
        """The position of the last durable batch."""
        return self._require_storage().log_end

    def lacks(self, end: LogEnd) -> bool:
        """Return whether the log is missing the batch at ``end``, which was once durable."""
        return self._require_storage().lacks(end)

    def copy(self) -> LogDisk:
        """Return a new disk with this disk's readable contents, including unsynced data."""
        process = self._storage, self._writer, self._sync
        self._storage = self._writer = self._sync = None
        clone = deepcopy(self)
        self._storage, self._writer, self._sync = process
        clone.mark_as_copy()
        return clone

    def record_peer_position(self, end: LogEnd) -> None:
        """Record a log position reported by a peer."""
        self._peer_reported_position = end

    def mark_as_copy(self) -> None:
        """Release the directory and mark unsynced records as in doubt."""
        self._disk.kill()
        self._unsynced_records = [*self._unsynced_records, *self._staged_records]
        self._staged_records = []

    # --- snapshots ---

    def begin_snapshot(self, through: Slot) -> SnapshotWriter:
        """Start writing a snapshot."""
        return self._require_storage().begin_snapshot(through)

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Return a byte range of a snapshot."""
        return self._require_storage().read_snapshot(name, offset, length)

    def finish_during_crash(self, writer: SnapshotWriter, rng: random.Random) -> None:
        """Crash at a random step while finishing the snapshot."""
        self._disk.crash_at(self._disk.steps + rng.choice(CRASH_STEP_CHOICES))
        try:
            writer.finish()
        except Crashed, StorageError:
            pass  # the injected crash

    def compact(self, through: Slot) -> None:
        """Compact the log during the next write."""
        self._require_storage().compact(through)

    # --- fault injection ---

    def fail(self, nth: int = 1) -> None:
        """Make the ``nth`` upcoming file or directory fsync fail. 0 cancels the failure."""
        self._disk.fail_sync(nth or UNREACHABLE_SYNC_COUNT)

    def set_full(self, full: bool) -> None:
        """Set whether the disk is full, which prevents files from growing."""
        self._disk.capacity = 0 if full else None

    def rejects_second_process(self) -> bool:
        """Return whether the directory lock rejects a second process."""
        try:
            open_segments(DATA_DIRECTORY, self._identity, disk=self._disk)
        except DirectoryInUse:
            return True
        return False

    def close(self) -> None:
        """Release the directory, as on a clean exit."""
        if self._storage is not None:
            self._storage.close()
        self._disk.kill()
        self._storage = self._writer = self._sync = None

    def _require_storage(self) -> SegmentStorage:
        if self._storage is None:
            raise LookupError(f"the log of n{self._identity.node} is not open")
        return self._storage

    def _require_writer(self) -> LogWriter:
        if self._writer is None:
            raise LookupError(f"the log of n{self._identity.node} is not open")
        return self._writer

    def _require_sync(self) -> _DeferredSync:
        if self._sync is None:
            raise LookupError(f"the log of n{self._identity.node} is not open")
        return self._sync


class _DeferredSync:
    """An adapter between the writer and the log that tracks records and defers the fsync.

    It implements the writer's ``Disk`` and the part of ``Storage`` that the writer uses.
    """

    def __init__(self, storage: SegmentStorage) -> None:
        self._storage = storage
        self.records: list[Record] = []  # covered by the in-flight fsync
        self._in_flight = False

    @property
    def room_bytes(self) -> int:
        """The log's free space."""
        return self._storage.room_bytes

    def append(self, records: Sequence[Record]) -> None:
        """Stage records in the log."""
        self.records.extend(records)
        self._storage.append(records)

    def begin(self) -> None:
        """Mark the fsync as in flight until ``complete`` is called."""
        self._in_flight = True

    def finished(self) -> bool:
        """Return whether no fsync is in flight."""
        return not self._in_flight

    def complete(self) -> list[Record]:
        """Fsync the log and return the records that became durable."""
        self._storage.sync()
        self._in_flight = False
        records, self.records = self.records, []
        return records

    def close(self) -> None:
        """Do nothing, because there is no background thread to stop."""


def _has_value_above(record: Record, above: Slot) -> bool:
    """Return whether a record holds the value of a slot higher than ``above``."""
    return isinstance(record, AcceptedRecord | DecidedRecord) and record.slot > above
