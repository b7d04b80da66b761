"""Fault points inside a node: injected disk and clock faults."""

from __future__ import annotations

import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from jepsen_like.live.fault_points import DiskFaults, FaultController, FaultyClock, FaultyDisk
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import PromisedRecord
from paxos.storage.base import Identity, StorageFailed, StorageFull
from paxos.storage.segments import SegmentStorage, create, open_segments
from paxos.testing.disk import ModelDisk
from tests.waiting import HANG_GUARD_S, until

DATA_DIRECTORY = Path("/data")
IDENTITY = Identity("ab" * 16, 1, 7)
SEGMENT_BYTES = 64 * 1024


def _log(disk: ModelDisk, faults: DiskFaults) -> SegmentStorage:
    log = open_segments(
        DATA_DIRECTORY, IDENTITY, segment_bytes=SEGMENT_BYTES, disk=FaultyDisk(disk, faults)
    )
    log.load()
    return log


@pytest.fixture
def disk() -> ModelDisk:
    disk = ModelDisk()
    create(DATA_DIRECTORY, IDENTITY, disk=disk)
    return disk


def _write(log: SegmentStorage, round_: int) -> None:
    log.append([PromisedRecord(Ballot(round_, 1))])
    log.sync()


def test_faulty_disk_passes_through_when_no_fault_is_set(disk: ModelDisk) -> None:
    faults = DiskFaults()
    log = _log(disk, faults)
    _write(log, 1)
    log.reserve()
    log.close()
    again = open_segments(DATA_DIRECTORY, IDENTITY, disk=disk)
    assert list(again.load().records) == [PromisedRecord(Ballot(1, 1))]
    assert not faults.counts


def test_full_disk_rejects_reservations_but_accepts_writes_to_reserved_space(
    disk: ModelDisk,
) -> None:
    faults = DiskFaults()
    log = _log(disk, faults)
    faults.full = True
    with pytest.raises(StorageFull):
        log.reserve()
    assert faults.counts["full"] == 1
    _write(log, 1)
    faults.full = False
    log.reserve()
    assert faults.counts == {"full": 1}


def test_failed_fsync_is_fatal_to_the_log_and_counted(disk: ModelDisk) -> None:
    faults = DiskFaults()
    log = _log(disk, faults)
    faults.sync_fails = True
    with pytest.raises(StorageFailed):
        _write(log, 1)
    assert faults.counts == {"failed": 1}
    faults.sync_fails = False
    with pytest.raises(StorageFailed):
        _write(log, 2)


def test_slow_fsync_takes_longer_and_is_counted(disk: ModelDisk) -> None:
    faults = DiskFaults()
    log = _log(disk, faults)
    faults.sync_delay_s = 0.02
    began = time.monotonic()
    _write(log, 1)
    assert time.monotonic() - began >= 0.02
    assert faults.counts == {"slowed": 1}


@pytest.fixture
def real_time(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The time that a ``FaultyClock`` takes as real. It passes only when a test adds to ``now``."""
    fake = SimpleNamespace(now=50.0, perf_counter=lambda: fake.now, time_ns=time.time_ns)
    monkeypatch.setattr(f"{FaultyClock.__module__}.time", fake)
    return fake


def test_clock_rate_change_is_continuous(real_time: SimpleNamespace) -> None:
    clock = FaultyClock()
    real_time.now += 1
    before, wall = clock.current_time(), clock.wall_us()
    clock.set_rate(100.0)
    assert (clock.current_time(), clock.wall_us()) == (before, wall)
    real_time.now += 2
    assert (clock.current_time(), clock.wall_us()) == (before + 200, wall + 200 * 10**6)
    assert clock.deadline_to_sleep_time(before + 500) == 3


def test_clock_rate_affects_trio_timers() -> None:
    clock = FaultyClock()
    clock.set_rate(100 * HANG_GUARD_S)

    async def sleep_past_the_hang_guard() -> bool:
        await trio.sleep(2 * HANG_GUARD_S)
        return True

    began = time.monotonic()
    trio.run(until, sleep_past_the_hang_guard, clock=clock)
    assert time.monotonic() - began >= 0.02


def test_clock_jump_changes_only_the_wall_clock(real_time: SimpleNamespace) -> None:
    clock = FaultyClock()
    before, wall = clock.current_time(), clock.wall_us()
    clock.jump(-3600)
    assert (clock.current_time(), clock.wall_us()) == (before, wall - 3600 * 10**6)


def test_fault_controller_applies_settings_and_returns_its_state() -> None:
    points = FaultController()
    answer = points.apply({"number": 7, "wall_jump_s": 60, "disk_full": True})
    assert points.disk.full
    assert 60e6 <= answer["wall_us"] - answer["wall_before_us"] < 70e6
    assert answer["counts"] == {}
    points.apply({"disk_full": False, "sync_delay_s": 0.5, "sync_fails": True, "clock_rate": 2})
    assert (points.disk.full, points.disk.sync_delay_s, points.disk.sync_fails) == (
        False,
        0.5,
        True,
    )
    assert points.clock.rate == 2
