"""The snapshot and compaction checks of the storage conformance suite (``storage_suite``).

They verify that a snapshot is published atomically and that a corrupt snapshot is reported.
Compaction must keep the promised ballot and every record that is not covered by a snapshot. A back
end may report the state as lost only if the log cannot rebuild the state.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
    replay,
)
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.storage.base import DataDamaged, Loaded, Storage, StorageFull
from paxos.storage.batch_body import drop_compacted_records, retained_records
from paxos.storage.snapshots import BLOCK_PAYLOAD_BYTES, IO_CHUNK_BYTES
from paxos.testing.storage_cases import (
    Check,
    accepted_batch,
    crash_states,
    expect,
    expect_raises,
    fail,
    flatten,
    record_batches,
    write,
)
from paxos.testing.storage_fixtures import StorageFixture, StorageOperation

SNAPSHOT_SIZES = (
    0,
    1,
    BLOCK_PAYLOAD_BYTES - 1,
    BLOCK_PAYLOAD_BYTES,
    BLOCK_PAYLOAD_BYTES + 1,
    IO_CHUNK_BYTES + 5 * BLOCK_PAYLOAD_BYTES,
)


def make_snapshot_data(through: Slot, size: int) -> bytes:
    """Return the contents of the snapshot that the checks store at a slot."""
    return Random(through).randbytes(size)


def save(storage: Storage, through: Slot, size: int = 5000) -> SnapshotName:
    """Store a snapshot, writing it in pieces of irregular sizes."""
    data = make_snapshot_data(through, size)
    writer = storage.begin_snapshot(through)
    start, step = 0, 1
    while start < len(data):
        writer.write(data[start : start + step])
        start, step = start + step, step * 3 + 1
    expect(writer.size == size, "the writer reports the wrong size")
    digest = hashlib.blake2b(data, digest_size=16).digest()
    expect(writer.digest == digest, "the writer reports the wrong digest")
    name = writer.finish()
    expect(name == SnapshotName(through, size, digest), f"wrong snapshot name: {name}")
    return name


def _save(storage: Storage, through: Slot) -> None:
    save(storage, through)


def compact(storage: Storage, through: Slot) -> None:
    """Compact the log durably and free the disk space."""
    storage.compact(through)
    storage.sync()
    storage.reserve()


def _expect_intact(storage: Storage, name: SnapshotName, context: str) -> None:
    data = make_snapshot_data(name.through, name.size)
    actual = storage.read_snapshot(name, 0, name.size + 1)
    expect(actual == data, f"{context}: snapshot {name} differs from what was written")


def _expect_unreadable(storage: Storage, name: SnapshotName, context: str) -> None:
    try:
        storage.read_snapshot(name, 0, 1)
    except LookupError:
        return
    fail(f"{context}: snapshot {name} can still be read")


def check_snapshot_round_trip(factory: Callable[[], StorageFixture]) -> None:
    """Any range of a snapshot reads back correctly after a close, kill or power cut."""
    fixture = factory()
    rng = Random(20)
    for through, size in enumerate(SNAPSHOT_SIZES, 1):
        storage = fixture.open()
        storage.load()
        name = save(storage, through, size)
        data = make_snapshot_data(through, size)
        for number in range(3):
            expect(storage.snapshots[-1] == name, f"{name} is not the latest")
            for _ in range(20):
                offset, length = rng.randint(0, size + 2), rng.randint(0, size + 2)
                actual = storage.read_snapshot(name, offset, length)
                expected = data[offset : offset + length]
                expect(
                    actual == expected,
                    f"{name}: bytes {offset}+{length} differ from what was written",
                )
            _expect_unreadable(storage, name._replace(digest=bytes(16)), "never written")
            (fixture.kill, fixture.power_cut, storage.close)[number]()
            storage = fixture.open()
            loaded = storage.load()
            expect(loaded.damage is None, f"{name}: false report of corruption: {loaded.damage}")
            expect(loaded.snapshot == name, f"load returned {loaded.snapshot} instead of {name}")
            expect(loaded.compacted_through == 0, "the log was compacted without a request")
        storage.close()


def check_latest_two_snapshots_are_kept(factory: Callable[[], StorageFixture]) -> None:
    """The two snapshots with the highest slots are kept, even if saved out of order or twice."""
    fixture = factory()
    storage = fixture.open()
    storage.load()
    first, second = save(storage, 3), save(storage, 7)
    expect(storage.snapshots == (first, second), f"kept {storage.snapshots}")
    expect(save(storage, 7) == second, "identical data got a different name")
    expect(storage.snapshots == (first, second), f"written again, kept {storage.snapshots}")
    third_snapshot = save(storage, 9)
    expect(storage.snapshots == (second, third_snapshot), f"of three, kept {storage.snapshots}")
    _expect_unreadable(storage, first, "after two newer snapshots")
    late_snapshot = save(storage, 8)
    expect(
        storage.snapshots == (late_snapshot, third_snapshot),
        f"after a late one, kept {storage.snapshots}",
    )
    before = storage.disk_bytes
    for through in range(10, 20):
        save(storage, through)
    expect(storage.disk_bytes <= before, "old snapshots still use disk space")
    fixture.power_cut()
    storage = fixture.open()
    expect(
        storage.load().snapshot == storage.snapshots[-1], "load did not return the latest snapshot"
    )
    expect([each.through for each in storage.snapshots] == [18, 19], f"kept {storage.snapshots}")
    storage.close()


def check_unfinished_snapshot_is_discarded(factory: Callable[[], StorageFixture]) -> None:
    """An abandoned or interrupted snapshot is not visible, and abandoning frees its space."""
    fixture = factory()
    storage = fixture.open()
    storage.load()
    kept = save(storage, 1)
    before = storage.disk_bytes
    for size in (0, 10, 2 * IO_CHUNK_BYTES):
        writer = storage.begin_snapshot(2)
        other = storage.begin_snapshot(2)
        writer.write(bytes(size))
        other.write(bytes(size))
        writer.abandon()
        other.abandon()
        expect(storage.disk_bytes == before, "an abandoned snapshot still uses disk space")
        expect(storage.snapshots == (kept,), "an abandoned snapshot is listed")
        try:
            writer.finish()
        except ValueError:
            pass
        else:
            fail("an abandoned snapshot can be finished")
    for number in range(3):
        storage.begin_snapshot(2).write(bytes(2 * IO_CHUNK_BYTES))
        (fixture.kill, fixture.power_cut, storage.close)[number]()
        storage = fixture.open()
        loaded = storage.load()
        expect(loaded.snapshot == kept, f"load returned the unfinished {loaded.snapshot}")
        expect(
            loaded.damage is None,
            f"an unfinished snapshot is reported as corruption: {loaded.damage}",
        )
        # disk_bytes is not compared here, because a restart may add segments.
        expect(storage.snapshots == (kept,), f"kept {storage.snapshots}")
    storage.close()


class _BatchGenerator:
    """A generator of batches that remembers all records written to a log."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.written: list[Record] = []
        self.highest: Slot = 0

    def batches(self, count: int) -> list[list[Record]]:
        """Return batches whose slots are above those of all earlier batches."""
        batches = record_batches(self.rng, count, 900)
        for number, batch in enumerate(batches):
            batches[number] = [_shift_slot(record, self.highest) for record in batch]
        self.written += flatten(batches)
        slots = [_record_slot(record) for record in flatten(batches)]
        self.highest = max([self.highest, *slots])
        return batches


def _record_slot(record: Record) -> Slot:
    return record.slot if isinstance(record, AcceptedRecord | DecidedRecord) else 0


def _shift_slot(record: Record, offset: Slot) -> Record:
    match record:
        case AcceptedRecord(ballot, slot, value):
            return AcceptedRecord(ballot, slot + offset, value)
        case DecidedRecord(slot, value):
            return DecidedRecord(slot + offset, value)
        case WatermarkRecord(ballot, through):
            return WatermarkRecord(ballot, through + offset)
    return record


def _slot_records(records: Sequence[Record]) -> list[Record]:
    return [record for record in records if _record_slot(record)]


def expect_compacted(loaded: Loaded, written: Sequence[Record], context: str) -> None:
    """Check a loaded log against the records that were durably written.

    The log must have exactly the records above ``compacted_through``. Replaying it must give the
    same ballots and slot states as replaying the uncompacted log.
    """
    through = loaded.compacted_through
    actual = _slot_records(loaded.records)
    expect(
        actual == _slot_records(drop_compacted_records(written, through)),
        f"{context}: wrong records above slot {through}",
    )
    expected_state, actual_state = replay(written), replay(loaded.records)
    expect(
        actual_state.promised == expected_state.promised,
        f"{context}: promised {actual_state.promised}",
    )
    expect(actual_state.issued == expected_state.issued, f"{context}: issued {actual_state.issued}")
    retained_entries = {
        slot: entry for slot, entry in expected_state.held.items() if slot > through
    }
    expect(
        actual_state.held == retained_entries,
        f"{context}: replay differs for the slots above {through}",
    )


def check_compaction_keeps_newer_records(factory: Callable[[], StorageFixture]) -> None:
    """Uncompacted records survive random writes, snapshots, compactions and crashes."""
    for seed in range(30, 36):
        history = _BatchGenerator(Random(seed))
        fixture = factory()
        through = 0
        for _ in range(6):
            storage = fixture.open()
            loaded = storage.load()
            context = f"seed {seed}, {len(history.written)} records"
            expect(loaded.damage is None, f"{context}: {loaded.damage}")
            expect(loaded.compacted_through == through, f"{context}: {loaded.compacted_through}")
            expect_compacted(loaded, history.written, context)
            write(storage, history.batches(history.rng.randint(1, 8)))
            if history.rng.random() < 0.7:
                save(storage, history.highest)
                through = max(through, history.highest - history.rng.randint(0, 3))
                compact(storage, through)
            write(storage, history.batches(history.rng.randint(0, 4)))
            history.rng.choice((fixture.kill, fixture.power_cut, storage.close))()


_CALLS_BEFORE_SYNC = (
    "snapshot compact append",
    "snapshot append compact",
    "snapshot append compact append",
    "append snapshot compact",
    "append snapshot append",
    "snapshot compact append reserve",
    "snapshot append compact reserve append",
    "snapshot compact append snapshot compact",
    "snapshot compact sync append compact",
    "snapshot compact sync append reserve",
    "snapshot compact append sync append",
    "snapshot append compact sync reserve snapshot compact",
)
"""Orders of calls on a node, where snapshots and ``reserve`` run beside the writer of the log."""

_OLD_SLOTS = 6


def _mixed_batch(round_: int) -> list[Record]:
    ballot, slot = Ballot(round_, 1), _OLD_SLOTS + 2 * round_
    return [
        IssuedRecord(ballot),
        AcceptedRecord(ballot, slot, Value(slot, b"accepted")),
        DecidedRecord(slot + 1, Value(slot, b"decided")),
        WatermarkRecord(ballot, slot),
        PromisedRecord(Ballot(round_, 2)),
    ]


def _promise_batch(round_: int) -> list[Record]:
    return [PromisedRecord(Ballot(round_, 2))]


def _covered_batch(round_: int) -> list[Record]:
    """Return a vote that compaction drops. Its ballot is also a promise, which must stay."""
    return [AcceptedRecord(Ballot(round_, 2), 1, Value(1, b"covered"))]


def _run_calls(
    storage: Storage, calls: str, make_batch: Callable[[int], list[Record]]
) -> list[Record]:
    """Write some slots, make the calls, and sync. Return all records."""
    written = flatten([accepted_batch(slot) for slot in range(1, _OLD_SLOTS + 1)])
    write(storage, [written[:]])
    through = 0
    for round_, call in enumerate(calls.split(), 3):
        if call == "append":
            written += make_batch(round_)
            storage.append(make_batch(round_))
        elif call == "snapshot":
            through += 2
            save(storage, through, 100)
        elif call == "compact":
            storage.compact(through)
        else:
            getattr(storage, call)()
    storage.sync()
    return written


def check_records_synced_with_a_compaction_are_kept(factory: Callable[[], StorageFixture]) -> None:
    """A sync keeps its records, whichever snapshots and compactions came before or after them.

    A node appends and compacts in one sync, and then sends the votes in those records.
    """
    batch_makers = (_mixed_batch, _promise_batch, _covered_batch)
    for calls, make_batch in itertools.product(_CALLS_BEFORE_SYNC, batch_makers):
        for goes_on in (False, True):
            fixture = factory()
            storage = fixture.open()
            storage.load()
            written = _run_calls(storage, calls, make_batch)
            if goes_on:  # the loss may come later, when the old records are deleted
                storage.reserve()
                write(storage, [accepted_batch(99)])
                written += accepted_batch(99)
            fixture.power_cut()
            storage = fixture.open()
            loaded = storage.load()
            storage.close()
            context = f"synced records are lost after {', '.join(calls.split())} and sync"
            expect(loaded.damage is None, f"{context}: {loaded.damage}")
            covered = 0 if loaded.snapshot is None else loaded.snapshot.through
            expect(loaded.compacted_through <= covered, f"{context}: no snapshot covers them")
            # A vote that arrives after the compaction of its slot may be kept or dropped.
            records = retained_records(loaded.records, loaded.compacted_through)
            expect_compacted(replace(loaded, records=records), written, context)


def _write_and_compact(storage: Storage, batch: Sequence[Record], through: Slot) -> None:
    storage.append(batch[:1])
    storage.compact(through)
    storage.append(batch[1:])
    storage.sync()
    storage.reserve()


def check_compaction_frees_space(factory: Callable[[], StorageFixture]) -> None:
    """With regular compaction, disk usage stays bounded across many restarts."""
    fixture = factory()
    history = _BatchGenerator(Random(40))
    sizes = []
    for _ in range(12):
        storage = fixture.open()
        expect(storage.load().compacted_through == history.highest, "the compaction point was lost")
        sizes.append(storage.disk_bytes)
        write(storage, history.batches(30))
        save(storage, history.highest, 100)
        compact(storage, history.highest)
        storage.close()
    expect(sizes[-1] <= 2 * max(sizes[1:4]), f"the log grows without limit: {sizes}")


def check_log_continues_after_snapshot_install(factory: Callable[[], StorageFixture]) -> None:
    """The log keeps working after installing a snapshot far ahead of all its records."""
    fixture = factory()
    storage = fixture.open()
    storage.load()
    history = _BatchGenerator(Random(41))
    write(storage, history.batches(9))
    snapshot_slot = history.highest + 1000
    name = save(storage, snapshot_slot)
    compact(storage, snapshot_slot)
    write(
        storage,
        [[PromisedRecord(Ballot(10**6, 1))], *(accepted_batch(snapshot_slot + n) for n in (2, 1))],
    )
    for crash in (fixture.power_cut, fixture.kill):
        crash()
        storage = fixture.open()
        loaded = storage.load()
        expect(
            loaded.damage is None,
            f"false report of corruption after installing a snapshot: {loaded.damage}",
        )
        expect((loaded.snapshot, loaded.compacted_through) == (name, snapshot_slot), f"{loaded}")
        slots = [_record_slot(record) for record in loaded.records if _record_slot(record)]
        expect(
            slots == [snapshot_slot + 2, snapshot_slot + 1],
            f"above the installed snapshot: {slots}",
        )
        expect(replay(loaded.records).promised == Ballot(10**6, 1), "the promise is lost")
    storage.close()


def check_new_directory_can_begin_with_a_snapshot(factory: Callable[[], StorageFixture]) -> None:
    """An empty log can start from a snapshot, as it does when a backup is restored."""
    fixture = factory()
    storage = fixture.open()
    storage.load()
    name = save(storage, 77)
    storage.compact(77)
    storage.sync()
    storage.close()
    storage = fixture.open()
    loaded = storage.load()
    expect(loaded == Loaded(loaded.records, None, name, 77), f"loaded {loaded}")
    expect(not _slot_records(loaded.records), "a new log has unexpected records")
    storage.close()


def check_crash_during_snapshot_loses_no_data(factory: Callable[[], StorageFixture]) -> None:
    """A crash at any step of a write, snapshot or compaction leaves no gap in the data.

    The recovered snapshot must be complete, and the log must continue from it. Everything that
    recovery returns must be durable from then on.
    """
    history = _BatchGenerator(Random(42))
    operations: list[StorageOperation] = []
    # After each act: record count, snapshot, compaction.
    expected_states: list[tuple[int, Slot, Slot]] = []
    snapshot_slot = compaction_slot = 0
    for is_combined in (False, True):
        batch = history.batches(1)
        operations.append(partial(write, batches=batch))
        expected_states.append((len(history.written), snapshot_slot, compaction_slot))
        snapshot_slot = history.highest
        operations.append(partial(_save, through=snapshot_slot))
        expected_states.append((len(history.written), snapshot_slot, compaction_slot))
        compaction_slot = snapshot_slot - 1
        if is_combined:
            votes = [*accepted_batch(history.highest + 1), PromisedRecord(Ballot(10**6, 1))]
            history.written += votes
            operations.append(partial(_write_and_compact, batch=votes, through=compaction_slot))
        else:
            operations.append(partial(compact, through=compaction_slot))
        expected_states.append((len(history.written), snapshot_slot, compaction_slot))
    extra = accepted_batch(history.highest + 9)
    for number, (fixture, done) in enumerate(crash_states(factory(), operations)):
        context = f"crash {number}, after {done} acts"
        records, snapshot_slot, compaction_slot = expected_states[done - 1] if done else (0, 0, 0)
        storage = fixture.open()
        loaded = storage.load()
        expect(loaded.damage is None, f"{context}: false report of corruption: {loaded.damage}")
        actual = 0 if loaded.snapshot is None else loaded.snapshot.through
        expect(actual >= snapshot_slot, f"{context}: the snapshot of {snapshot_slot} is lost")
        expect(compaction_slot <= loaded.compacted_through <= actual, f"{context}: {loaded}")
        if loaded.snapshot is not None:
            _expect_intact(storage, loaded.snapshot, context)
        prefix = next(
            (
                length
                for length in range(records, len(history.written) + 1)
                if _matches_written_records(loaded, history.written[:length])
            ),
            None,
        )
        expect(
            prefix is not None,
            f"{context}: records differ from those written: {list(map(str, loaded.records))}",
        )
        fixture.power_cut()
        storage = fixture.open()
        expect(storage.load() == loaded, f"{context}: a power cut right after recovery")
        write(storage, [extra])
        fixture.power_cut()
        storage = fixture.open()
        reloaded = storage.load()
        expect(
            reloaded.snapshot == loaded.snapshot,
            f"{context}: the snapshot is lost after a further write",
        )
        expect(
            _slot_records(reloaded.records)[-1:] == extra,
            f"{context}: a write after recovery is lost",
        )
        storage.close()


def _matches_written_records(loaded: Loaded, written: Sequence[Record]) -> bool:
    kept = _slot_records(drop_compacted_records(written, loaded.compacted_through))
    expected_state, actual_state = replay(written), replay(loaded.records)
    ballots_match = (actual_state.promised, actual_state.issued) == (
        expected_state.promised,
        expected_state.issued,
    )
    return ballots_match and _slot_records(loaded.records) == kept


def check_corrupt_snapshot_is_reported_and_replaced(factory: Callable[[], StorageFixture]) -> None:
    """A corrupt snapshot is reported, and a new snapshot replaces it.

    Recovery falls back to the older snapshot if the log still has all records after that snapshot.
    Otherwise the state machines' state is lost, but the node's votes are kept.
    """
    for size in (0, 3000, 3 * BLOCK_PAYLOAD_BYTES):
        fixture = factory()
        storage = fixture.open()
        storage.load()
        old = save(storage, 3, size)
        slots = [DecidedRecord(slot, Value(slot, b"decided")) for slot in range(1, 9)]
        written: list[Record] = [PromisedRecord(Ballot(4, 2)), *slots]
        write(storage, [[record] for record in written])
        compact(storage, 3)
        latest = save(storage, 8, size)
        fixture.spoil_snapshot(latest)
        if size:
            read_all = partial(storage.read_snapshot, latest, 0, size)
            expect_raises(DataDamaged, read_all, "corrupt bytes were returned")
            expect(storage.snapshots == (old,), "a snapshot known to be corrupt is still listed")
        storage.close()
        storage = fixture.open()
        loaded = storage.load()
        _expect_corruption_report(loaded, "the log reaches back to the older one")
        expect(loaded.snapshot == old, f"load returned {loaded.snapshot} instead of {old}")
        expect(loaded.compacted_through == 3, f"compacted through {loaded.compacted_through}")
        expect_compacted(loaded, written, "from the older one")
        latest = save(storage, 8, size)
        compact(storage, 7)
        storage.close()
        storage = fixture.open()
        expect(storage.load().damage is None, "a new snapshot did not replace the corrupt one")
        fixture.spoil_snapshot(latest)
        storage.close()
        storage = fixture.open()
        loaded = storage.load()
        _expect_corruption_report(loaded, "the log does not reach back to the older one")
        expect(loaded.snapshot is None, f"there is a gap from {loaded.snapshot} to slot 8")
        expect(loaded.compacted_through == 7, f"compacted through {loaded.compacted_through}")
        write(storage, [accepted_batch(20)])
        written += accepted_batch(20)
        fetched_snapshot = save(storage, 15, size)
        compact(storage, 15)
        fixture.power_cut()
        storage = fixture.open()
        loaded = storage.load()
        expect(loaded.damage is None, f"a fetched snapshot did not repair the log: {loaded.damage}")
        expect((loaded.snapshot, loaded.compacted_through) == (fetched_snapshot, 15), f"{loaded}")
        expect_compacted(loaded, written, "from a fetched one")
        storage.close()


def _expect_corruption_report(loaded: Loaded, context: str) -> None:
    damage = loaded.damage
    expect(damage is not None, f"{context}: a corrupt snapshot is not reported")
    assert damage is not None
    expect(damage.findings, f"{context}: corruption is reported without a finding")
    expect(
        damage.unknown == (), f"{context}: slots are reported lost, but only a snapshot is corrupt"
    )
    expect(not damage.hides_promise, f"{context}: a corrupt snapshot must not set hides_promise")


def check_full_disk_during_snapshot_is_recoverable(factory: Callable[[], StorageFixture]) -> None:
    """Saving a snapshot to a full disk raises ``StorageFull``. Reserved space stays usable."""
    fixture = factory()
    storage = fixture.open()
    storage.load()
    storage.reserve()
    kept = save(storage, 1)
    fixture.fill(True)

    def try_to_save() -> None:
        writer = storage.begin_snapshot(2)
        try:
            writer.write(bytes(2 * IO_CHUNK_BYTES))
            writer.finish()
        finally:
            writer.abandon()

    expect_raises(StorageFull, try_to_save, "a snapshot was saved on a full disk")
    if storage.room_bytes:
        write(storage, [accepted_batch(5)])
    fixture.fill(False)
    storage.reserve()
    write(storage, [accepted_batch(6)])
    expect(storage.snapshots == (kept,), f"kept {storage.snapshots}")
    name = save(storage, 2, 2 * IO_CHUNK_BYTES)
    fixture.power_cut()
    storage = fixture.open()
    loaded = storage.load()
    expect((loaded.damage, loaded.snapshot) == (None, name), f"after a full disk: {loaded}")
    expect(
        _slot_records(loaded.records)[-1:] == accepted_batch(6),
        "after a full disk records are missing",
    )
    storage.close()


CHECKS: tuple[Check, ...] = (
    check_snapshot_round_trip,
    check_latest_two_snapshots_are_kept,
    check_unfinished_snapshot_is_discarded,
    check_compaction_keeps_newer_records,
    check_records_synced_with_a_compaction_are_kept,
    check_compaction_frees_space,
    check_log_continues_after_snapshot_install,
    check_new_directory_can_begin_with_a_snapshot,
    check_crash_during_snapshot_loses_no_data,
    check_corrupt_snapshot_is_reported_and_replaced,
    check_full_disk_during_snapshot_is_recoverable,
)
"""All snapshot and compaction checks."""
