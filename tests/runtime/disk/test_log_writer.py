"""The log writer releases messages in order once their write is durable, never after a failure."""

from __future__ import annotations

import threading
from collections.abc import Sequence

import pytest

from paxos.core.config import Change, Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, PromisedRecord, Record
from paxos.core.consensus.value import Value
from paxos.core.effects import Persist, Send
from paxos.core.ids import Voter
from paxos.core.limits import Limits
from paxos.core.messages import CatchUp, LogEnd, SnapshotName
from paxos.runtime.disk.log_writer import (
    CONFIG_CHANGE_BYTES_MAX,
    WRITE_OVERHEAD_BYTES,
    InlineSyncer,
    LogWriter,
    Syncer,
    ThreadSyncer,
    min_free_bytes,
    record_bytes,
)
from paxos.storage.base import Identity, Loaded, SnapshotWriter, StorageFailed, StorageFull
from tests.waiting import HANG_GUARD_S

FREE_BYTES = 1_000_000


class ScriptedStorage:
    """Records synced batches. Each fsync waits for a gate, and fails on request."""

    identity = Identity("0" * 32, 1, 1)
    disk_bytes = 0
    sync_method = "scripted"

    def __init__(self) -> None:
        self.room_bytes = FREE_BYTES
        self.batches: list[list[Record]] = []
        self.fails = False
        self.full = False
        self.gate = threading.Event()
        self.gate.set()
        self._staged: list[Record] = []
        self.compacted: list[int] = []

    def load(self) -> Loaded:
        """Return nothing."""
        return Loaded((), None)

    def append(self, records: Sequence[Record]) -> None:
        """Stage."""
        self._staged.extend(records)

    def sync(self) -> None:
        """Wait for the gate; keep what is staged as one batch."""
        assert self.gate.wait(HANG_GUARD_S)
        if self.fails:
            raise StorageFailed("the disk is gone")
        if self.full:
            self.room_bytes = 0
            raise StorageFull("somebody else has taken the room")
        self.batches.append(self._staged)
        self._staged = []

    def reserve(self) -> None:
        """Do nothing."""

    def compact(self, through: int) -> None:
        """Remember it."""
        self.compacted.append(through)

    snapshots = ()

    def begin_snapshot(self, through: int) -> SnapshotWriter:
        """Not what is tested here."""
        raise NotImplementedError

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Not what is tested here."""
        raise NotImplementedError

    def close(self) -> None:
        """Do nothing."""


def promised(round_: int) -> PromisedRecord:
    return PromisedRecord(Ballot(round_, 1))


def persist(number: int, *records: Record) -> Persist:
    return Persist(records or (promised(number),), (Send(2, CatchUp(number)),))


def released(sends: list[Send]) -> list[int]:
    return [send.message.after for send in sends if isinstance(send.message, CatchUp)]


class ObservedThreadDisk:
    """A threaded disk, and a way to wait for its completion callback."""

    def __init__(self, storage: ScriptedStorage) -> None:
        self.rung = threading.Semaphore(0)
        self.disk = ThreadSyncer(storage, self.rung.release)

    def wait(self) -> None:
        assert self.rung.acquire(timeout=HANG_GUARD_S)


def test_inline_writer_syncs_and_releases_messages_in_one_call() -> None:
    storage = ScriptedStorage()
    writer = LogWriter(storage, InlineSyncer(storage))
    writer.stage(persist(1))
    writer.stage(persist(2))
    assert writer.can_write()
    assert released(writer.write()) == [1, 2]
    assert storage.batches == [[promised(1), promised(2)]]
    assert not writer.can_write()
    assert writer.write() == []
    assert writer.syncs == 1


def test_threaded_writer_group_commits_records_staged_during_a_write() -> None:
    storage = ScriptedStorage()
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk)
    storage.gate.clear()
    writer.stage(persist(1))
    assert writer.write() == []
    writer.stage(persist(2))
    writer.stage(persist(3))
    assert not writer.can_write()
    assert writer.write() == []
    storage.gate.set()
    thread.wait()
    assert released(writer.write())[:1] == [1]
    thread.wait()
    writer.write()
    assert storage.batches == [[promised(1)], [promised(2), promised(3)]]
    writer.close()


def test_slot_is_unsynced_while_its_value_is_staged_or_in_flight() -> None:
    storage = ScriptedStorage()
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk)
    storage.gate.clear()
    writer.stage(persist(1, promised(1), AcceptedRecord(Ballot(1, 1), 7, Value(0, b""))))
    writer.write()
    writer.stage(persist(2, DecidedRecord(5, Value(0, b""))))
    assert writer.unsynced_slots() == [7, 5]
    storage.gate.set()
    writer.close()
    writer.write_last([])
    assert not writer.unsynced_slots()


def test_write_barrier_waits_for_the_preceding_write() -> None:
    storage = ScriptedStorage()
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk)
    storage.gate.clear()
    writer.stage(persist(1))
    assert writer.write() == []
    writer.stage(Persist((), (Send(2, CatchUp(2)),)))
    assert writer.write() == []
    storage.gate.set()
    thread.wait()
    assert released(writer.write()) == [1, 2]
    assert len(storage.batches) == 1
    writer.close()


def test_write_barrier_without_pending_writes_needs_no_fsync() -> None:
    storage = ScriptedStorage()
    storage.fails = True
    writer = LogWriter(storage, InlineSyncer(storage))
    writer.stage(Persist((), (Send(2, CatchUp(1)),)))
    assert released(writer.write()) == [1]


@pytest.mark.parametrize("threaded", [False, True])
def test_failed_fsync_releases_no_messages(threaded: bool) -> None:
    storage = ScriptedStorage()
    storage.fails = True
    thread = ObservedThreadDisk(storage)
    disk: Syncer = thread.disk if threaded else InlineSyncer(storage)
    writer = LogWriter(storage, disk)
    writer.stage(persist(1))
    if threaded:
        assert writer.write() == []
        thread.wait()
    with pytest.raises(StorageFailed):
        writer.write()
    assert storage.batches == []
    thread.disk.close()


@pytest.mark.parametrize("threaded", [False, True])
def test_full_disk_holds_back_the_write_and_all_later_messages(threaded: bool) -> None:
    storage = ScriptedStorage()
    storage.full = True
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk if threaded else InlineSyncer(storage))

    def write() -> list[int]:
        sends = writer.write()
        if threaded and writer.is_syncing:
            thread.wait()
            sends += writer.write()
        return released(sends)

    writer.stage(persist(1))
    writer.compact(7)
    assert write() == []
    writer.stage(Persist((), (Send(2, CatchUp(2)),)))
    writer.stage(persist(3))
    for _ in range(2):
        assert not writer.is_syncing
        assert not writer.can_write()
        assert write() == []
    storage.room_bytes = FREE_BYTES  # space looks free, but the next fsync fails again
    assert writer.can_write()
    assert write() == []
    assert not writer.can_write()
    assert writer.compactions == 0
    storage.full, storage.room_bytes = False, FREE_BYTES
    assert writer.can_write()
    sent = write()
    while writer.can_write() or writer.is_syncing:
        sent += write()
    assert sent == [1, 2, 3]
    assert storage.batches == [[promised(1)], [promised(3)]]
    assert writer.compactions == 1
    thread.disk.close()


def test_low_disk_space_writes_what_fits_and_queues_the_rest_in_order() -> None:
    storage = ScriptedStorage()
    large = AcceptedRecord(Ballot(1, 1), 1, Value(1, bytes(100_000)))
    storage.room_bytes = record_bytes([large]) + WRITE_OVERHEAD_BYTES
    writer = LogWriter(storage, InlineSyncer(storage))
    for number in (1, 2, 3):
        writer.stage(persist(number, large))
    assert released(writer.write()) == [1]
    storage.room_bytes = WRITE_OVERHEAD_BYTES
    assert not writer.can_write()
    assert writer.write() == []
    storage.room_bytes = FREE_BYTES
    assert writer.can_write()
    assert released(writer.write()) == [2, 3]
    assert [len(batch) for batch in storage.batches] == [1, 2]


def test_record_size_estimate_is_an_upper_bound() -> None:
    from paxos import codec

    for size in (0, 1, 300, 70_000):
        record = AcceptedRecord(Ballot(2**62, 2**62), 2**62, Value(2**62, bytes(size)))
        assert record_bytes([record]) >= len(codec.encode_record(record)) + 32


@pytest.mark.parametrize("staged", [False, True])
def test_compaction_is_synced_with_the_next_write_or_on_its_own(
    staged: bool,
) -> None:
    storage = ScriptedStorage()
    writer = LogWriter(storage, InlineSyncer(storage))
    if staged:
        writer.stage(persist(1))
    writer.compact(7)
    assert storage.compacted == [7]
    assert writer.compactions == 0
    assert writer.can_write()
    assert released(writer.write()) == ([1] if staged else [])
    assert writer.compactions == 1
    assert writer.syncs == len(storage.batches) == 1
    assert not writer.can_write()


def test_compaction_requested_during_a_write_is_deferred_to_the_next_write() -> None:
    storage = ScriptedStorage()
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk)
    storage.gate.clear()
    writer.stage(persist(1))
    assert writer.write() == []
    writer.compact(7)
    assert not writer.can_write()
    storage.gate.set()
    thread.wait()
    assert released(writer.write()) == [1]
    assert writer.compactions == 0
    thread.wait()
    writer.write()
    assert writer.compactions == 1
    assert storage.batches == [[promised(1)], []]
    writer.close()


def test_write_barrier_waits_for_a_preceding_compaction() -> None:
    storage = ScriptedStorage()
    thread = ObservedThreadDisk(storage)
    writer = LogWriter(storage, thread.disk)
    storage.gate.clear()
    writer.compact(7)
    assert writer.write() == []
    assert writer.is_syncing
    writer.stage(Persist((), (Send(2, CatchUp(2)),)))
    assert writer.write() == []
    storage.gate.set()
    thread.wait()
    assert released(writer.write()) == [2]
    writer.close()


def test_configuration_change_is_estimated_at_its_maximum_size() -> None:
    member = Configuration(1, Quorums.majority([Voter(1, 1)]))
    change = AcceptedRecord(Ballot(1, 1), 1, Value(None, b"", Change(member)))
    assert record_bytes([change]) >= CONFIG_CHANGE_BYTES_MAX


def test_minimum_free_space_fits_the_largest_record() -> None:
    small = Limits(batch_bytes_max=10, submission_bytes_max=20)
    member = Configuration(1, Quorums.majority([Voter(1, 1)]))
    change = AcceptedRecord(Ballot(1, 1), 1, Value(None, b"", Change(member)))
    assert min_free_bytes(small) >= record_bytes([change]) + WRITE_OVERHEAD_BYTES
    batch = AcceptedRecord(Ballot(1, 1), 1, Value(1, bytes(Limits().submission_bytes_max)))
    assert min_free_bytes(Limits()) >= record_bytes([batch]) + WRITE_OVERHEAD_BYTES


class PositionedStorage(ScriptedStorage):
    """Has a log end, which only the syncing thread may read while its gate is closed."""

    @property
    def log_end(self) -> LogEnd:
        assert self.gate.is_set()
        return LogEnd(len(self.batches), b"here")

    def lacks(self, end: LogEnd) -> bool:
        raise NotImplementedError


def test_log_end_is_the_last_durable_batch_after_an_inline_write() -> None:
    storage = PositionedStorage()
    writer = LogWriter(storage, InlineSyncer(storage))
    writer.stage(persist(1))
    writer.write()
    assert writer.log_end.batch == 1


def test_log_end_advances_although_an_fsync_is_always_in_flight() -> None:
    storage = PositionedStorage()

    class GatedSyncer(InlineSyncer):
        """Completes an fsync only while the gate is open."""

        def begin(self) -> None:
            storage.gate.clear()

        def finished(self) -> bool:
            if storage.gate.is_set():
                storage.sync()
            return storage.gate.is_set()

    writer = LogWriter(storage, GatedSyncer(storage))
    for number in range(3):
        storage.gate.set()
        writer.stage(persist(number))
        writer.write()
        assert writer.is_syncing
        assert writer.log_end.batch == number


def test_spare_bytes_are_a_lower_bound_and_end_with_a_full_disk() -> None:
    storage = ScriptedStorage()
    writer = LogWriter(storage, InlineSyncer(storage))
    writer.stage(persist(1))
    writer.write()
    assert 0 < writer.spare_bytes <= FREE_BYTES - writer.written_bytes - WRITE_OVERHEAD_BYTES
    storage.full = True
    writer.stage(persist(2))
    writer.write()
    assert writer.spare_bytes == 0
