"""The disk model that other tests rely on can lose everything that a real disk can."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from paxos.storage.base import DirectoryInUse
from paxos.testing.disk import SECTOR_BYTES, Crashed, ModelDisk, Unsynced

HERE = Path("/here")
FILE = HERE / "file"


@pytest.fixture
def disk() -> ModelDisk:
    made = ModelDisk()
    made.make_directory(HERE)
    return made


def synced_file(disk: ModelDisk, data: bytes) -> None:
    file = disk.create(FILE)
    file.write((data,), 0)
    file.sync()
    disk.sync_directory(HERE)


def test_unsynced_bytes_survive_a_kill_but_not_a_later_power_cut(disk: ModelDisk) -> None:
    synced_file(disk, b"old")
    disk.create(HERE / "other").write((b"new",), 0)
    disk.kill()
    assert disk.read(HERE / "other") == b"new"
    disk.power_cut()
    assert disk.names(HERE) == ["file"]


def test_power_cut_keeps_exactly_the_chosen_sectors(disk: ModelDisk) -> None:
    file = disk.create(FILE)
    file.write((bytes(3 * SECTOR_BYTES),), 0)
    file.sync()
    disk.sync_directory(HERE)
    file.write((b"x" * 3 * SECTOR_BYTES,), 0)
    first, second, third = disk.unsynced()
    assert [each.number for each in (first, second, third)] == [0, 1, 2]
    disk.power_cut([first, third])
    wanted = b"x" * SECTOR_BYTES + bytes(SECTOR_BYTES) + b"x" * SECTOR_BYTES
    assert disk.read(FILE) == wanted
    assert disk.unsynced() == []


def test_durable_write_makes_only_its_own_sectors_durable(disk: ModelDisk) -> None:
    synced_file(disk, bytes(4 * SECTOR_BYTES))
    disk.kill()
    file = disk.create(HERE / "two")
    disk.sync_directory(HERE)
    file.write((b"a" * 4 * SECTOR_BYTES,), 0)
    file.write_durably((b"b" * SECTOR_BYTES,), SECTOR_BYTES)
    disk.power_cut()
    assert disk.read(HERE / "two") == bytes(SECTOR_BYTES) + b"b" * SECTOR_BYTES


def test_no_op_write_leaves_no_dirty_sectors(disk: ModelDisk) -> None:
    synced_file(disk, bytes(SECTOR_BYTES))
    disk.create(HERE / "two").write((b"",), 0)
    disk.sync_directory(HERE)
    assert disk.unsynced() == []


def test_rename_without_a_directory_sync_may_be_lost_or_kept(disk: ModelDisk) -> None:
    synced_file(disk, b"data")
    disk.rename(FILE, HERE / "renamed")
    (change,) = disk.unsynced()
    assert change == Unsynced("name", "/here", change.number)
    lost, kept = disk.copy(), disk.copy()
    lost.power_cut()
    assert lost.names(HERE) == ["file"]
    kept.power_cut([change])
    assert kept.names(HERE) == ["renamed"]


def test_power_cut_may_undo_removal_and_truncation(disk: ModelDisk) -> None:
    synced_file(disk, b"x" * 2 * SECTOR_BYTES)
    disk.truncate(FILE, SECTOR_BYTES)
    assert len(disk.read(FILE)) == SECTOR_BYTES
    (sector,) = disk.unsynced()
    kept = disk.copy()
    kept.power_cut([sector])
    assert len(kept.read(FILE)) == SECTOR_BYTES
    disk.remove(FILE)
    with pytest.raises(FileNotFoundError):
        disk.read(FILE)
    disk.power_cut()
    assert len(disk.read(FILE)) == 2 * SECTOR_BYTES


def test_failed_sync_drops_dirty_pages_although_the_retry_succeeds(disk: ModelDisk) -> None:
    file = disk.create(FILE)
    disk.sync_directory(HERE)
    file.write((b"data",), 0)
    disk.fail_sync(1)
    with pytest.raises(OSError, match="Input/output error"):
        file.sync()
    file.sync()
    assert disk.read(FILE) == b"data"
    disk.power_cut()
    assert disk.read(FILE) == b""


def test_failed_directory_sync_drops_the_new_entries(disk: ModelDisk) -> None:
    disk.create(FILE)
    disk.fail_sync(1)
    with pytest.raises(OSError, match="Input/output error"):
        disk.sync_directory(HERE)
    disk.sync_directory(HERE)
    assert disk.names(HERE) == ["file"]
    disk.power_cut()
    assert disk.names(HERE) == []


def test_injected_faults_cause_short_or_failed_writes(disk: ModelDisk) -> None:
    file = disk.create(FILE)
    disk.script_writes([2, -errno.ENXIO])
    assert file.write((b"abc",), 0) == 2
    with pytest.raises(OSError, match="such device"):
        file.write((b"abc",), 0)
    assert file.write((b"abc",), 0) == 3


def test_full_disk_makes_a_short_write_and_then_raises_enospc(disk: ModelDisk) -> None:
    disk.capacity = 5
    file = disk.create(FILE)
    assert file.write((b"abcdefgh",), 0) == 5
    with pytest.raises(OSError, match="No space"):
        file.write((b"f",), 5)
    assert file.write((b"ABC",), 0) == 3  # what is there can be overwritten
    disk.remove(FILE)
    assert disk.create(HERE / "two").write((b"abc",), 0) == 3


def test_injected_crash_stops_all_disk_io_at_the_chosen_step(disk: ModelDisk) -> None:
    file = disk.create(FILE)
    disk.crash_at(disk.steps + 1)
    with pytest.raises(Crashed):
        file.write_durably((b"abc",), 0)  # written, not synced
    with pytest.raises(Crashed):
        disk.remove(FILE)
    disk.kill()
    assert disk.read(FILE) == b"abc"
    assert len(disk.unsynced()) == 2
    with pytest.raises(Crashed):
        file.sync()


def test_crash_callback_runs_once_before_the_caller_unwinds(disk: ModelDisk) -> None:
    calls = []
    disk.crash_at(disk.steps, lambda: calls.append("crash"))
    for _ in range(2):
        with pytest.raises(Crashed):
            disk.make_directory(Path("/other"))
        calls.append("unwound")
    assert calls == ["crash", "unwound", "unwound"]


def test_lock_is_held_until_released_or_killed(disk: ModelDisk) -> None:
    lock = disk.lock(HERE)
    with pytest.raises(DirectoryInUse):
        disk.lock(HERE)
    assert disk.holder(HERE) == disk.process
    lock.release()
    old = disk.lock(HERE)
    disk.kill()
    assert disk.holder(HERE) is None
    disk.lock(HERE)
    old.release()  # a dead process releases nothing
    assert disk.holder(HERE) == disk.process


def test_creating_an_existing_file_fails(disk: ModelDisk) -> None:
    disk.create(FILE)
    with pytest.raises(FileExistsError):
        disk.create(FILE)


def test_file_supports_partial_reads_and_zero_filled_extension(disk: ModelDisk) -> None:
    synced_file(disk, b"0123456789")
    assert disk.size(FILE) == 10
    assert disk.read(FILE, 3) == b"3456789"
    assert disk.read(FILE, 3, 4) == b"3456"
    assert disk.read(FILE, 8, 4) == b"89"
    disk.uncache(FILE)
    disk.truncate(FILE, 12)
    assert disk.read(FILE, 8) == b"89\0\0"
    disk.power_cut()
    assert disk.size(FILE) == 10
