"""A purge leaves no byte of the sealed records, and a crash at any step loses nothing else."""

from __future__ import annotations

import shutil

import pytest

from paxos.core.config import FEATURE
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import PeerLogRecord, PromisedRecord, replay
from paxos.core.ids import Voter
from paxos.core.messages import LogEnd
from paxos.storage import segments, sqlite
from paxos.storage.base import StorageFull
from paxos.storage.snapshots import snapshot_file_name
from paxos.testing.snapshot_checks import compact, save
from paxos.testing.storage_cases import accepted_batch, write
from paxos.testing.storage_fixtures import IDENTITY, SegmentFixture

SECRET = b"forget-me@example.org"
PROMISE = Ballot(9, 2)
PEER = PeerLogRecord(Voter(2, 22), LogEnd(5, b"place"))
PURGE_SLOT, SEALED_SLOT, LAST_SLOT = 3, 4, 6


def fill(storage):
    """Store the secret in a snapshot, in a decided slot, and in a vote after the purge."""
    storage.load()
    write(storage, [[PEER], accepted_batch(1, SECRET * 400), accepted_batch(2, SECRET)])
    writer = storage.begin_snapshot(1)
    writer.write(SECRET)
    writer.finish()
    write(storage, [accepted_batch(3), accepted_batch(4, SECRET), [PromisedRecord(PROMISE)]])


def seal(storage):
    storage.seal()
    storage.sync()
    assert storage.sealed_through >= SEALED_SLOT


def remove_sealed(storage):
    storage.sync()
    storage.reserve()
    assert not storage.has_sealed_records


STEPS = [
    lambda storage: save(storage, PURGE_SLOT, 100),
    lambda storage: compact(storage, PURGE_SLOT),
    seal,
    lambda storage: write(storage, [accepted_batch(5), accepted_batch(LAST_SLOT)]),
    lambda storage: save(storage, SEALED_SLOT, 100),
    lambda storage: compact(storage, SEALED_SLOT),
    remove_sealed,
    lambda storage: storage.finish_purge(PURGE_SLOT),
]
WRITTEN_AFTER = 4
"""After this many steps, ``LAST_SLOT`` is durable."""


def check_recovery(storage, done, has_secret):
    """Check a log after a crash. Then purge it as a restarted node does."""
    loaded = storage.load()
    assert loaded.damage is None
    state = replay(loaded.records, compacted_through=loaded.compacted_through)
    assert (state.promised, state.peer_logs) == (PROMISE, {PEER.peer: PEER.end})
    assert loaded.snapshot.through >= loaded.compacted_through
    last = LAST_SLOT if done >= WRITTEN_AFTER else SEALED_SLOT
    assert set(range(loaded.compacted_through + 1, last + 1)) <= state.held.keys()
    if not storage.purged_through:
        seal(storage)
        save(storage, LAST_SLOT, 100)
        compact(storage, LAST_SLOT)
        remove_sealed(storage)
        storage.finish_purge(PURGE_SLOT)
    assert not has_secret()
    storage.close()


def holds_secret(directory):
    return any(SECRET in path.read_bytes() for path in directory.iterdir())


@pytest.fixture(params=["segments", "sqlite"])
def open_storage(request, tmp_path):
    if request.param == "sqlite":
        sqlite.create(tmp_path, IDENTITY, feature=FEATURE)
        return lambda: sqlite.open_sqlite(tmp_path)
    segments.create(tmp_path, IDENTITY)
    return lambda: segments.open_segments(tmp_path, segment_bytes=2**17)


def test_purge_removes_what_compaction_leaves(open_storage, tmp_path):
    storage = open_storage()
    fill(storage)
    (tmp_path / f"snapshot-{2:019d}-7.tmp").write_bytes(SECRET)
    for step in STEPS:
        assert holds_secret(tmp_path)
        step(storage)
    assert not holds_secret(tmp_path)
    assert [name.through for name in storage.snapshots] == [PURGE_SLOT, SEALED_SLOT]
    storage.close()
    storage = open_storage()
    check_recovery(storage, len(STEPS), lambda: holds_secret(tmp_path))
    assert storage.purged_through == PURGE_SLOT


def test_sealed_vote_stays_until_its_slot_is_compacted(open_storage):
    storage = open_storage()
    fill(storage)
    for step in STEPS[:3]:
        step(storage)
    compact(storage, PURGE_SLOT)
    assert storage.has_sealed_records
    storage.close()
    storage = open_storage()
    assert replay(storage.load().records).held[SEALED_SLOT].value.commands == SECRET
    storage.close()


def test_purge_deletes_a_corrupt_snapshot(open_storage, tmp_path):
    storage = open_storage()
    fill(storage)
    path = tmp_path / snapshot_file_name(storage.snapshots[0])
    storage.close()
    path.write_bytes(SECRET)
    storage = open_storage()
    storage.load()
    storage.finish_purge(PURGE_SLOT)
    storage.close()
    assert not path.exists()


def test_seal_on_a_full_disk_succeeds_once_there_is_space():
    fixture = SegmentFixture()
    storage = fixture.open()
    fill(storage)
    fixture.fill(True)
    storage.seal()
    with pytest.raises(StorageFull):
        storage.sync()
    assert storage.sealed_through is None
    fixture.fill(False)
    storage.sync()
    assert storage.sealed_through == SEALED_SLOT


@pytest.mark.slow
def test_segment_log_crash_at_every_step_loses_nothing_else():
    fixture = SegmentFixture()
    storage = fixture.open()
    fill(storage)
    storage.close()
    reached = set()
    for crashed, done in fixture.crashes(STEPS):
        disk, directory = crashed.disk, crashed.directory
        reached.add(done)
        check_recovery(
            crashed.open(),
            done,
            lambda d=disk, p=directory: any(SECRET in d.read(p / name) for name in d.names(p)),
        )
    assert len(reached) >= len(STEPS)


@pytest.mark.slow
def test_sqlite_crash_before_every_statement_loses_nothing_else(tmp_path):
    data, images = tmp_path / "data", []
    sqlite.create(data, IDENTITY, feature=FEATURE)
    storage = sqlite.open_sqlite(data)
    fill(storage)
    done = 0

    def copy_directory(statement):
        images.append((shutil.copytree(data, tmp_path / str(len(images))), done, statement))

    storage._connection.set_trace_callback(copy_directory)
    for step in STEPS:
        step(storage)
        done += 1
        copy_directory("")
    storage.close()
    assert "VACUUM" in [statement for _, _, statement in images]
    for image, steps, _ in images:
        check_recovery(sqlite.open_sqlite(image), steps, lambda d=image: holds_secret(d))


def test_record_of_a_removed_peer_does_not_keep_the_log_forever(open_storage, tmp_path):
    storage = open_storage()
    storage.load()
    write(storage, [[PEER]])
    for slot in range(1, 21):
        write(storage, [accepted_batch(slot, bytes(100_000))])
        save(storage, slot, 100)
        compact(storage, slot)
    storage.close()
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 1_000_000
    storage = open_storage()
    assert replay(storage.load().records).peer_logs == {PEER.peer: PEER.end}
    storage.close()
