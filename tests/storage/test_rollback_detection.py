"""A log recognizes its earlier positions, but a rolled-back copy lacks the later ones."""

from __future__ import annotations

import shutil
from copy import deepcopy
from pathlib import Path
from random import Random

import pytest

from paxos.core.config import FEATURE_ROLLBACK_DETECTION
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
    replay,
)
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import LogEnd
from paxos.storage import sqlite
from paxos.storage.base import Identity
from paxos.storage.memory import MemoryStorage
from paxos.storage.rollback_detection import BatchLocation, DetectsRollback, LocationHistory
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import SegmentStorage, create, open_segments
from paxos.testing.disk import ModelDisk

IDENTITY = Identity("c0ffee", 3, 99)
DIRECTORY = Path("/data/node")
PEER = Voter(1, 101)


def opened(disk: ModelDisk) -> SegmentStorage:
    log = open_segments(DIRECTORY, IDENTITY, segment_bytes=6 * BLOCK_BYTES, disk=disk)
    assert log.load().damage is None
    log.reserve()
    return log


class LogDriver:
    """A log that is written, compacted and restarted, with the positions that it reported."""

    def __init__(self, disk: ModelDisk, rng: Random, slot: int = 0) -> None:
        self.disk, self.rng, self.slot = disk, rng, slot
        self.log = opened(disk)
        self.told = [self.log.log_end]

    def step(self) -> None:
        drawn = self.rng.random()
        if drawn < 0.7:
            self.slot += 1
            value = Value(self.slot, b"x" * self.rng.choice((10, 10, 5000, 9000)))
            self.log.append([AcceptedRecord(Ballot(2, 1), self.slot, value)])
            self.log.sync()
        elif drawn < 0.8:
            self.log.compact(self.rng.randint(0, self.slot))
            self.log.sync()
        else:
            self.restart()
        self.log.reserve()
        self.told.append(self.log.log_end)

    def restart(self) -> None:
        how = self.rng.choice(("close", "kill", "power"))
        if how == "close":
            self.log.close()
        elif how == "kill":
            self.disk.kill()
        else:
            self.disk.power_cut([])
        self.log = opened(self.disk)

    def copied(self) -> LogDriver:
        """Copy the directory as it is now, as a crash would leave it, and run on the copy."""
        disk = deepcopy(self.disk)
        disk.kill()
        return LogDriver(disk, self.rng, self.slot)


@pytest.mark.parametrize("seed", range(30))
def test_rollback_is_detected_for_a_stale_copy_but_never_for_the_original(seed: int) -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    life = LogDriver(disk, Random(seed))
    for _ in range(12):
        life.step()
    copy = life.copied()
    held = copy.log.log_end.batch
    for _ in range(25):
        life.step()
        copy.step()
    assert not [end for end in life.told if life.log.lacks(end)]
    assert not [end for end in copy.told if copy.log.lacks(end)]
    later = [end for end in life.told if end.batch > held]
    assert later
    first = copy.log._history.locations[
        0
    ].first  # positions compacted before its last start are unknown
    assert all(copy.log.lacks(end) for end in later if end.batch > first)


def test_lost_durable_batch_is_detected_as_a_rollback() -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    log = opened(disk)
    log.append([PromisedRecord(Ballot(2, 1))])
    log.sync()
    before = deepcopy(disk)
    log.append([PromisedRecord(Ballot(3, 1))])
    log.sync()
    told = log.log_end
    before.power_cut([])
    assert opened(before).lacks(told)


def test_corrupt_log_reports_a_rollback_only_for_positions_beyond_its_end() -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    log = opened(disk)
    for round_ in range(2, 6):
        log.append([PromisedRecord(Ballot(round_, 1))])
        log.sync()
    told, path = log.log_end, DIRECTORY / disk.names(DIRECTORY)[-2]
    log.close()
    disk.flip(DIRECTORY / "segment-0000000002.log", 2 * BLOCK_BYTES + 514, 3)
    again = open_segments(DIRECTORY, IDENTITY, segment_bytes=6 * BLOCK_BYTES, disk=disk)
    damage = again.load().damage
    assert damage is not None, path
    assert not again.lacks(told)
    assert not again.lacks(LogEnd(told.batch - 2, b"another place"))
    assert again.lacks(LogEnd(told.batch + 1, told.place))


@pytest.mark.parametrize("corrupt_segment", range(1, 6))
def test_corrupt_header_of_a_compacted_segment_is_not_a_rollback(corrupt_segment: int) -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    log = opened(disk)
    log.append([AcceptedRecord(Ballot(2, 1), 1, Value(1, b"x"))])
    log.sync()
    told = [log.log_end]
    for _ in range(4):  # each restart copies the last batch to a new segment
        log.close()
        log = opened(disk)
        told.append(log.log_end)
    log.compact(1)
    log.sync()
    log.close()  # before the compacted segments are deleted
    disk.flip(DIRECTORY / f"segment-{corrupt_segment:010}.log", 20, 3)
    log = opened(disk)
    assert not [end for end in told if log.lacks(end)]
    assert log.lacks(LogEnd(log.log_end.batch, b"another place"))


def test_memory_log_detects_a_position_from_a_diverged_copy() -> None:
    log = MemoryStorage(IDENTITY)
    log.load()
    log.append([PromisedRecord(Ballot(2, 1))])
    log.sync()
    log.close()
    copy = deepcopy(log)
    ends = []
    for each in (log, copy):
        run = each.reopen()
        run.load()
        ends.append(run.log_end)
        run.append([PromisedRecord(Ballot(3, 1))])
        run.sync()
        ends.append(run.log_end)
    mine, newer, theirs, other = ends
    assert mine == theirs
    last = log.reopen() if log._disk.open_storage is None else log._disk.open_storage
    assert [last.lacks(end) for end in (mine, newer, theirs, other)] == [False, False, False, True]


def test_sqlite_log_detects_a_rollback_to_a_stale_copy(tmp_path: Path) -> None:
    sqlite.create(tmp_path / "node", IDENTITY, feature=FEATURE_ROLLBACK_DETECTION)
    log = sqlite.open_sqlite(tmp_path / "node")
    log.load()
    told = [log.log_end]
    for slot in range(1, 9):
        log.append([PeerLogRecord(PEER, LogEnd(slot, b"place"))] if slot == 2 else [])
        log.append([AcceptedRecord(Ballot(2, 1), slot, Value(slot, b"x"))])
        log.compact(slot - 2)
        log.sync()
        told.append(log.log_end)
        if slot in (4, 6):
            log.close()
            shutil.copytree(tmp_path / "node", tmp_path / f"copy-{slot}")
            log = sqlite.open_sqlite(tmp_path / "node")
            log.load()
    assert not [end for end in told if log.lacks(end)]
    log.close()
    copy = sqlite.open_sqlite(tmp_path / "copy-6")
    assert records_of_peers(list(copy.load().records)) == {PEER: LogEnd(2, b"place")}
    assert [copy.lacks(end) for end in told] == [False] * 7 + [True] * 2
    for _ in range(5):  # the copy reuses the same batch numbers
        copy.append([AcceptedRecord(Ballot(3, 1), 9, Value(9, b"y"))])
        copy.sync()
    assert [copy.lacks(end) for end in told] == [False] * 7 + [True] * 2
    copy.close()


def records_of_peers(records: list[Record]) -> dict[Voter, LogEnd]:
    return replay(records).peer_logs


def test_peer_log_positions_survive_segment_removal() -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    log = opened(disk)
    known = PeerLogRecord(PEER, LogEnd(7, b"place"))
    log.append([known])
    log.sync()
    for slot in range(1, 40):
        log.append([AcceptedRecord(Ballot(2, 1), slot, Value(slot, b"x" * 5000))])
        log.sync()
        log.reserve()
        log.compact(slot)
        if slot == 20:
            kept = len(disk.names(DIRECTORY))
            log.append([known])  # as a node does once it has compacted
    log.sync()
    log.reserve()
    assert len(disk.names(DIRECTORY)) <= kept
    log.close()
    again = open_segments(DIRECTORY, IDENTITY, segment_bytes=6 * BLOCK_BYTES, disk=disk)
    assert records_of_peers(list(again.load().records)) == {PEER: LogEnd(7, b"place")}


def test_position_before_the_known_history_is_not_a_rollback() -> None:
    past = LocationHistory(
        [BatchLocation(5, b"a", None), BatchLocation(9, b"b", frozenset([b"a"]))]
    )
    assert not past.lacks(LogEnd(5, b"x"))
    assert past.lacks(LogEnd(6, b"x"))
    assert not past.lacks(LogEnd(9, b"a"))
    assert past.lacks(LogEnd(10, b"a"))
    assert not past.lacks(LogEnd(4, b"x"))
    assert isinstance(MemoryStorage(IDENTITY), DetectsRollback)
