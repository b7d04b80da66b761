"""ENOSPC despite reserved space, as on copy-on-write file systems and thin-provisioned disks.

The failed write must not count as durable, stop the process, or leave data that is read later.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from pathlib import Path
from random import Random

import pytest

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, Record
from paxos.core.consensus.value import Value
from paxos.storage.base import Identity, StorageFailed, StorageFull
from paxos.storage.disk import RealDisk
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import SPARE_BYTES, SegmentStorage, create, open_segments
from paxos.testing.disk import Crashed, ModelDisk
from paxos.testing.storage_fixtures import subsets

HERE = Path("/data/node")
SEGMENT_BYTES = 6 * BLOCK_BYTES


def accepted(slot: int, size: int = 900) -> Record:
    return AcceptedRecord(Ballot(1, 1), slot, Value(0, Random(slot).randbytes(size)))


def opened(disk: ModelDisk) -> SegmentStorage:
    log = open_segments(HERE, segment_bytes=SEGMENT_BYTES, disk=disk)
    log.load()
    return log


def recovered_records(disk: ModelDisk) -> list[Record]:
    """Free disk space, then return the records that a restart recovers."""
    disk.capacity = None
    log = open_segments(HERE, segment_bytes=SEGMENT_BYTES, disk=disk)
    loaded = log.load()
    log.close()
    assert loaded.damage is None
    return list(loaded.records)


def write(log: SegmentStorage, slot: int) -> None:
    log.append([accepted(slot)])
    log.sync()


@pytest.fixture
def disk() -> ModelDisk:
    made = ModelDisk()
    create(HERE, Identity("c0ffee", 3, 99), disk=made)
    made.copies_on_write = True
    return made


def fill(disk: ModelDisk) -> None:
    """Fill the disk, as another program might."""
    disk.capacity = 0


def test_write_that_hits_enospc_is_retried_once_space_is_freed(disk: ModelDisk) -> None:
    log = opened(disk)
    log.reserve()
    write(log, 1)
    assert log.room_bytes > 0
    fill(disk)
    log.append([accepted(2)])
    for _ in range(3):
        with pytest.raises(StorageFull, match="free up space"):
            log.sync()
        assert log.room_bytes == 0
        with pytest.raises(StorageFull, match="free up space"):
            log.reserve()
    assert recovered_records(disk.copy()) == [accepted(1)]
    disk.capacity = None
    log.reserve()
    assert log.room_bytes > 0
    log.sync()
    write(log, 3)
    disk.power_cut()
    assert recovered_records(disk) == [accepted(1), accepted(2), accepted(3)]


def test_log_requires_extra_headroom_after_enospc(disk: ModelDisk) -> None:
    log = opened(disk)
    fill(disk)
    log.append([accepted(1)])
    with pytest.raises(StorageFull):
        log.sync()
    used = sum(disk.size(HERE / name) for name in disk.names(HERE))
    disk.capacity = used + SPARE_BYTES
    with pytest.raises(StorageFull, match="spare bytes"):
        log.reserve()
    disk.capacity += SEGMENT_BYTES
    log.reserve()
    log.sync()
    assert recovered_records(disk.copy()) == [accepted(1)]


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("taken", [(), (512,), (2 * 512,), (700,)])
@pytest.mark.parametrize("slot", [2, 4, 5])
def test_partial_write_before_enospc_does_not_shadow_later_batches(
    error: int, taken: tuple[int, ...], slot: int
) -> None:
    """Part of the write may be on disk, while a different batch is written elsewhere."""
    disk = ModelDisk()
    create(HERE, Identity("c0ffee", 3, 99), disk=disk)
    log = opened(disk)
    for before in range(1, slot):
        write(log, before)
    log.append([accepted(slot)])
    disk.script_writes([*taken, -error])
    try:
        log.sync()  # another segment fits
    except StorageFull:  # the failed write was creating a segment
        log.sync()
    write(log, slot + 1)
    disk.power_cut()
    assert recovered_records(disk) == [accepted(each) for each in range(1, slot + 2)]


def test_log_has_no_room_while_a_batch_waits_for_the_next_segment(disk: ModelDisk) -> None:
    """The log writer retries as soon as there is room, so it would spin."""
    log = opened(disk)
    write(log, 1)
    large = accepted(2, log.room_bytes + 1)
    log.reserve()
    log.append([large])
    fill(disk)
    with pytest.raises(StorageFull):
        log.sync()
    assert log.room_bytes == 0
    disk.capacity = None
    log.reserve()
    assert log.room_bytes > 0
    log.sync()
    disk.power_cut()
    assert recovered_records(disk) == [accepted(1), large]


def test_batch_is_rewritten_after_fsync_fails_with_enospc(disk: ModelDisk) -> None:
    """A thin-provisioned disk reports ENOSPC during writeback and drops the dirty pages."""
    disk.copies_on_write = False
    log = opened(disk)
    write(log, 1)
    log.append([accepted(2)])
    disk.fail_sync(error=errno.ENOSPC)
    log.sync()
    disk.power_cut()
    assert recovered_records(disk) == [accepted(1), accepted(2)]


def test_directory_sync_failure_is_fatal_even_with_enospc() -> None:
    disk = ModelDisk()
    create(HERE, Identity("c0ffee", 3, 99), disk=disk)
    log = opened(disk)
    log.reserve()
    for slot in range(1, 5):
        write(log, slot)
    log.append([accepted(5)])
    disk.fail_sync(2, errno.ENOSPC)  # the first batch of the next segment is durable, its name not
    with pytest.raises(StorageFailed, match="this process must exit"):
        log.sync()


def write_with_full_disk_intervals(disk: ModelDisk, synced: list[int]) -> None:
    """Write while the disk is repeatedly filled and freed."""
    log = opened(disk)
    for slot in range(1, 12):
        if slot % 3 == 0:
            log.reserve()
        if slot % 2 == 0:
            fill(disk)
        log.append([accepted(slot)])
        try:
            log.sync()
        except StorageFull:
            disk.capacity = None
            log.reserve()
            log.sync()
        synced.append(slot)
        disk.capacity = None


@pytest.mark.slow
def test_crash_at_any_point_on_a_full_disk_preserves_synced_records(disk: ModelDisk) -> None:
    rng = Random(5)
    crashed, step = True, 0
    while crashed:
        crashing, synced = disk.copy(), list[int]()
        crashing.crash_at(crashing.steps + step)
        try:
            write_with_full_disk_intervals(crashing, synced)
            crashed = False
        except Crashed:
            step += 1
        for kept in ((), *subsets(crashing.unsynced(), rng, samples=2)):
            cut = crashing.copy()
            cut.power_cut(frozenset(kept))
            records = recovered_records(cut)
            assert records == [accepted(slot) for slot in range(1, len(records) + 1)]
            assert len(records) >= len(synced)
    assert step > 50


class NoTruncation(ModelDisk):
    """A disk on which even truncation fails with ENOSPC."""

    def truncate(self, path: Path, size: int) -> None:
        """Refuse."""
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_log_tolerates_enospc_when_truncating_a_segment() -> None:
    disk = NoTruncation()
    create(HERE, Identity("c0ffee", 3, 99), disk=disk)
    log = opened(disk)
    for slot in range(1, 9):
        write(log, slot)
    names = [name for name in disk.names(HERE) if name.startswith("segment-")]
    assert log.disk_bytes == sum(disk.size(HERE / name) for name in names)
    log.close()
    assert recovered_records(disk) == [accepted(slot) for slot in range(1, 9)]


@pytest.mark.parametrize("error", [errno.ENOTTY, errno.EOPNOTSUPP, errno.EPERM])
def test_failure_to_disable_copy_on_write_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "ioctl", refuse)
    RealDisk().lock(tmp_path).release()


@pytest.mark.skipif(sys.platform != "linux", reason="the flag is Linux's")
def test_directory_gets_the_nocow_flag_and_keeps_its_other_flags(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[tuple[int, int]] = []

    def noted(descriptor: int, command: int, flags: bytearray | bytes) -> None:
        assert os.path.samestat(os.fstat(descriptor), tmp_path.stat())
        if isinstance(flags, bytearray):
            flags[0] = 0x80  # no access times
        asked.append((command & 0xFFFF, int.from_bytes(flags, sys.byteorder)))

    monkeypatch.setattr(fcntl, "ioctl", noted)
    RealDisk().lock(tmp_path).release()
    assert asked == [(0x6601, 0x80), (0x6602, 0x800080)]
