"""A start takes the space of compacted segments, once it knows that the compaction is durable."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from paxos.core.consensus.records import DecidedRecord
from paxos.core.consensus.value import Value
from paxos.storage.base import Identity, StorageFailed, StorageFull
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import create, open_segments
from paxos.testing.disk import Crashed, ModelDisk
from paxos.testing.snapshot_checks import save
from paxos.testing.storage_fixtures import subsets

DIRECTORY = Path("/data/node")
SEGMENT_BYTES = 8 * BLOCK_BYTES
SLOTS = 24


def opened(disk):
    storage = open_segments(DIRECTORY, segment_bytes=SEGMENT_BYTES, disk=disk)
    return storage, storage.load()


def write(storage, slot):
    storage.append([DecidedRecord(slot, Value(slot, b"x"))])
    storage.sync()


def about_to_compact():
    """Return a log of several segments, whose next batch declares all but the last obsolete."""
    disk = ModelDisk()
    create(DIRECTORY, Identity("c0ffee", 3, 99), disk=disk)
    storage, _ = opened(disk)
    for slot in range(1, SLOTS + 1):
        write(storage, slot)
    save(storage, SLOTS, 100)
    storage.compact(SLOTS)
    return disk, storage


def fill(disk):
    disk.capacity = sum(disk.size(DIRECTORY / each) for each in disk.names(DIRECTORY))


def assert_is_whole(loaded):
    assert loaded.damage is None
    assert loaded.snapshot.through == SLOTS


def test_start_succeeds_if_the_end_mark_covers_the_compaction():
    disk, storage = about_to_compact()
    storage.sync()
    disk.kill()
    fill(disk)
    assert_is_whole(opened(disk)[1])


def test_start_succeeds_if_a_later_batch_follows_the_compaction():
    disk, storage = about_to_compact()
    storage.sync()
    write(storage, SLOTS + 1)
    disk.power_cut()
    fill(disk)
    assert_is_whole(opened(disk)[1])


def test_start_keeps_the_segments_if_the_fsync_of_the_compaction_has_failed():
    disk, storage = about_to_compact()
    disk.fail_sync()
    with pytest.raises(StorageFailed):
        storage.sync()
    disk.kill()
    fill(disk)
    before = {each for each in disk.names(DIRECTORY) if each.endswith(".log")}
    with pytest.raises(StorageFull):
        opened(disk)
    assert before <= set(disk.names(DIRECTORY))


@pytest.mark.parametrize("has_restarted", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_kill_at_any_step_then_a_full_disk_and_a_power_cut_lose_nothing(has_restarted):
    def prepare():
        disk, storage = about_to_compact()
        if not has_restarted:
            return disk, storage.sync
        storage.sync()
        disk.kill()
        return disk, lambda: opened(disk)  # its copy of the last batch compacts one more segment

    disk, act = prepare()
    before = disk.steps
    act()
    for step in range(before, disk.steps):
        disk, act = prepare()
        disk.crash_at(step)
        with pytest.raises(Crashed):
            act()
        disk.kill()
        disk.capacity = 0  # the start deletes what it may, and then fails
        with pytest.raises(StorageFull):
            opened(disk)
        disk.capacity = None
        names = [each for each in disk.unsynced() if each.kind == "name"]
        for kept in subsets(names, Random(step)):
            copy = disk.copy()
            copy.power_cut(kept)
            assert_is_whole(opened(copy)[1])
