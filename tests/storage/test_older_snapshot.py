"""On a disk with space for two snapshots, the older one makes way for the next, crash-safely."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from paxos.core.consensus.records import DecidedRecord
from paxos.core.consensus.value import Value
from paxos.storage.base import Identity, StorageFull
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import create, open_segments
from paxos.storage.snapshots import snapshot_file_name
from paxos.testing.disk import Crashed, ModelDisk
from paxos.testing.snapshot_checks import make_snapshot_data, save
from paxos.testing.storage_fixtures import subsets

DIRECTORY = Path("/data/node")
SEGMENT_BYTES = 4 * BLOCK_BYTES
SIZE = 30_000


def opened(disk, segment_bytes=SEGMENT_BYTES):
    storage = open_segments(DIRECTORY, segment_bytes=segment_bytes, disk=disk)
    return storage, storage.load()


def leave_free(disk, size):
    disk.capacity = sum(disk.size(DIRECTORY / each) for each in disk.names(DIRECTORY)) + size


def with_two_snapshots(segment_bytes=SEGMENT_BYTES):
    """Return a full disk and its log, with snapshots at the slots 1 and 2."""
    disk = ModelDisk()
    create(DIRECTORY, Identity("c0ffee", 3, 99), disk=disk)
    storage, _ = opened(disk, segment_bytes)
    storage.append([DecidedRecord(slot, Value(slot, b"x")) for slot in (1, 2, 3)])
    save(storage, 1, SIZE)
    storage.compact(1)
    storage.sync()
    save(storage, 2, SIZE)
    storage.compact(2)
    storage.sync()
    leave_free(disk, 0)
    return disk, storage


def slots(storage):
    return [each.through for each in storage.snapshots]


def assert_restores_one_of(disk, expected):
    disk.capacity = None
    storage, loaded = opened(disk)
    name = loaded.snapshot
    assert name is not None
    assert name.through in expected
    assert storage.read_snapshot(name, 0, SIZE) == make_snapshot_data(name.through, SIZE)
    assert {each.slot for each in loaded.records} >= set(range(name.through + 1, 4))
    return loaded


def crashes(prepare, act):
    """Yield the disk after a power cut at each step of ``act``, with subsets of unsynced data."""
    disk, storage = prepare()
    before = disk.steps
    act(disk, storage)
    for step in range(before, disk.steps + 1):
        disk, storage = prepare()
        disk.crash_at(step)
        with suppress(Crashed):
            act(disk, storage)
        names = [each for each in disk.unsynced() if each.kind == "name"]
        for kept in subsets(names, Random(step)):
            copy = disk.copy()
            copy.power_cut(kept)
            yield copy


@pytest.mark.parametrize(
    "free_bytes",
    [None, Mock(return_value=2**40), Mock(side_effect=OSError)],
    ids=["disk", "quota", "unknown"],
)
def test_snapshots_continue_on_a_disk_for_two(free_bytes, monkeypatch):
    disk, storage = with_two_snapshots()
    monkeypatch.setattr(disk, "free_bytes", free_bytes or disk.free_bytes)
    for through in (3, 4, 5):
        save(storage, through, SIZE)
        assert slots(storage) == [through - 1, through]
    assert storage.disk_bytes <= disk.capacity


def test_older_snapshot_stays_if_three_fit():
    disk, storage = with_two_snapshots()
    leave_free(disk, SIZE + 2 * BLOCK_BYTES)
    writer = storage.begin_snapshot(3)
    writer.write(bytes(SIZE))
    assert slots(storage) == [1, 2]
    writer.finish()


def test_latest_snapshot_stays_if_the_next_one_cannot_fit():
    disk, storage = with_two_snapshots()
    with pytest.raises(StorageFull):
        save(storage, 3, 2 * SIZE)
    assert slots(storage) == [2]
    disk.power_cut()
    assert assert_restores_one_of(disk, {2}).damage is None


def test_power_cut_at_any_step_of_a_replacement_leaves_a_snapshot_that_joins_the_log():
    for disk in crashes(with_two_snapshots, lambda _, storage: save(storage, 3, SIZE)):
        assert assert_restores_one_of(disk, {2, 3}).damage is None


def test_older_snapshot_outlasts_a_latest_one_whose_name_is_not_durable():
    def killed_before_the_directory_sync():
        disk = ModelDisk()
        create(DIRECTORY, Identity("c0ffee", 3, 99), disk=disk)
        storage, _ = opened(disk)
        storage.append([DecidedRecord(slot, Value(slot, b"x")) for slot in (1, 2, 3)])
        save(storage, 1, SIZE)
        storage.compact(1)
        storage.sync()
        path = DIRECTORY / snapshot_file_name(save(storage, 2, SIZE))
        disk.rename(path, path.with_suffix(".tmp"))
        disk.sync_directory(DIRECTORY)
        disk.rename(path.with_suffix(".tmp"), path)
        disk.kill()
        leave_free(disk, 0)
        return disk, None

    for disk in crashes(killed_before_the_directory_sync, lambda disk, _: opened(disk)):
        assert assert_restores_one_of(disk, {1, 2}).damage is None


def with_corrupt_latest():
    disk, storage = with_two_snapshots()
    disk.flip(DIRECTORY / snapshot_file_name(storage.snapshots[-1]), BLOCK_BYTES + 100)
    return disk, storage


def test_corrupt_latest_snapshot_makes_way_instead_of_the_older_one():
    _, storage = with_corrupt_latest()
    save(storage, 3, SIZE)
    assert slots(storage) == [1, 3]
    for disk in crashes(with_corrupt_latest, lambda _, storage: save(storage, 3, SIZE)):
        assert_restores_one_of(disk, {1, 3})


def test_log_takes_neither_a_corrupt_snapshot_nor_its_fallback():
    disk, storage = with_corrupt_latest()
    files = {each: disk.size(DIRECTORY / each) for each in disk.names(DIRECTORY)}
    assert not storage.delete_older_snapshots()
    assert {each: disk.size(DIRECTORY / each) for each in disk.names(DIRECTORY)} == files


def test_start_on_a_full_disk_leaves_the_space_of_the_older_snapshot_to_the_next_one():
    disk, storage = with_two_snapshots(segment_bytes=64 * BLOCK_BYTES)
    size = 100 * BLOCK_BYTES
    disk.capacity = None
    save(storage, 3, size)
    save(storage, 4, size)
    storage.append([DecidedRecord(5, Value(5, bytes(40 * BLOCK_BYTES)))])
    storage.sync()
    storage.append([DecidedRecord(6, Value(6, b"x"))])
    storage.sync()
    disk.kill()
    leave_free(disk, 0)
    storage, loaded = opened(disk, segment_bytes=64 * BLOCK_BYTES)
    assert (loaded.snapshot.through, loaded.records[-1].slot) == (4, 6)
    assert storage.is_space_short()
    save(storage, 6, size)
    storage.compact(6)
    storage.sync()
    storage.delete_compacted_segments()
    assert disk.free_bytes(DIRECTORY) > 40 * BLOCK_BYTES
