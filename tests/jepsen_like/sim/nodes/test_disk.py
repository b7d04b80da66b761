"""The simulated disks follow the storage contract and lose as much as a real disk can."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest

from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.nodes.disk import NodeDisk, SimDisk
from jepsen_like.sim.nodes.log_disk import LogDisk
from jepsen_like.sim.runs.plan import REAL_LOG_LIMITS
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
    replay,
)
from paxos.core.consensus.value import Value
from paxos.core.effects import Persist, Send
from paxos.core.ids import Voter
from paxos.core.messages import Accepted, LogEnd
from paxos.storage.base import DataDamaged, StorageFailed, StorageFull
from paxos.storage.segments import SegmentStorage

VOTER = Voter(1, 11)
VOTE = Send(2, Accepted(Ballot(1, 1), 1, 0))


def promise(number: int) -> Persist:
    return Persist((PromisedRecord(Ballot(number, 1)),), (VOTE,))


def records_of(*writes: Persist) -> list[Record]:
    return [record for write in writes for record in write.records]


class AlwaysHighest(random.Random):
    """A random generator that always picks the last choice and the highest number."""

    def choice(self, seq: Any) -> Any:
        return seq[-1]

    def randint(self, a: int, b: int) -> int:
        return max(a, b)


class AlwaysLowest(random.Random):
    """A random generator that always picks the first choice."""

    def choice(self, seq: Any) -> Any:
        return seq[0]


def opened_log() -> LogDisk:
    disk = LogDisk(VOTER, REAL_LOG_LIMITS)
    disk.load()
    disk.has_space()
    return disk


def write_durably(disk: NodeDisk, *writes: Persist) -> Sequence[Record]:
    for write in writes:
        disk.stage(write)
    assert disk.write() == ([], True)
    return disk.complete()


@pytest.mark.parametrize("make", [SimDisk, opened_log])
def test_disk_releases_messages_only_after_the_write_is_durable(make: Any) -> None:
    disk: NodeDisk = make()
    disk.stage(promise(1))
    assert disk.write() == ([], True)
    disk.stage(promise(2))
    assert disk.write() == ([], False)
    assert list(disk.complete()) == records_of(promise(1))
    assert disk.write() == ([VOTE], True)


@pytest.mark.parametrize("make", [SimDisk, opened_log])
def test_persist_without_records_needs_no_write(make: Any) -> None:
    disk: NodeDisk = make()
    disk.stage(Persist((), (VOTE,)))
    assert disk.write() == ([VOTE], False)


@pytest.mark.parametrize("make", [SimDisk, opened_log])
def test_injected_failure_fails_the_next_sync(make: Any) -> None:
    disk: NodeDisk = make()
    disk.stage(promise(1))
    disk.write()
    disk.fail()
    with pytest.raises(StorageFailed):
        disk.complete()


def test_power_cut_keeps_only_synced_records() -> None:
    disk = SimDisk()
    write_durably(disk, promise(1))
    disk.stage(promise(2))
    disk.write()
    disk.stage(promise(3))
    assert disk.crash(AlwaysHighest(), power_cut=True) == ([], 2)
    assert disk.load().records == records_of(promise(1))


def test_crash_may_keep_in_flight_writes_but_not_staged_ones() -> None:
    disk = SimDisk()
    disk.stage(promise(1))
    disk.write()
    disk.stage(promise(2))
    survived, lost = disk.crash(AlwaysHighest(), power_cut=False)
    assert (list(survived), lost) == (records_of(promise(1)), 1)
    assert list(disk.load().records) == list(survived)


@pytest.mark.slow
@pytest.mark.parametrize("power_cut", [False, True])
def test_log_recovers_all_durable_records_after_crashes_during_writes(
    power_cut: bool,
) -> None:
    rng, disk = random.Random(1), opened_log()
    durable: list[Record] = []
    survivors = torn = 0
    for number in range(1, 60):
        durable += write_durably(disk, promise(3 * number), promise(3 * number + 1))
        disk.write()
        disk.stage(promise(3 * number + 2))
        disk.write()
        disk.crash(rng, power_cut)
        found = disk.load()
        disk.has_space()
        survivors += len(found.surviving_records)
        torn += found.has_torn_write
        assert list(found.records) == durable + list(found.surviving_records)
        durable += found.surviving_records
    assert 0 < survivors < 59
    assert torn > 0 or not power_cut


def vote(slot, ballot=1):
    return Persist((AcceptedRecord(Ballot(ballot, 1), slot, Value(slot, bytes(1000))),), (VOTE,))


def peer_position(node, batch=1):
    return Persist((PeerLogRecord(Voter(node, 22), LogEnd(batch, bytes(16))),), (VOTE,))


def compact(disk, through):
    writer = disk.begin_snapshot(through)
    writer.write(b"state")
    writer.finish()
    disk.compact(through)


def compacted_log(*last_writes):
    """A log with the positions of two peers and 60 votes, compacted through slot 40."""
    disk = opened_log()
    for write in [peer_position(2), peer_position(3), *map(vote, range(1, 61)), *last_writes]:
        write_durably(disk, write)
        disk.write()
        disk.has_space()
        if write == vote(40):
            compact(disk, 40)
    return disk


@pytest.mark.parametrize("writes", [[vote(61)], [peer_position(3, batch=2), vote(61)]])
def test_write_that_survives_a_crash_may_be_followed_by_repeated_peer_records(writes):
    disk = compacted_log()
    compact(disk, 60)
    for write in writes:
        disk.stage(write)
    disk.write()
    disk.crash(AlwaysHighest(), power_cut=False)
    found = disk.load()
    assert found.records[-3] == vote(61).records[0]
    assert {each.peer.node for each in found.records[-2:]} == {2, 3}
    assert list(found.surviving_records) == records_of(*writes)


@pytest.mark.parametrize("writes", [[vote(60)], [vote(30, ballot=2), peer_position(2)]])
@pytest.mark.parametrize("is_in_flight", [False, True])
def test_lost_write_does_not_count_as_surviving_if_older_records_equal_it(writes, is_in_flight):
    disk = compacted_log(peer_position(2), peer_position(3))
    if not is_in_flight:
        disk.stage(vote(29))  # it survives, but loading omits a compacted slot
        disk.write()
    for write in writes:
        disk.stage(write)
    disk.write()
    disk.crash(AlwaysLowest() if is_in_flight else AlwaysHighest(), power_cut=False)
    assert not disk.load().surviving_records


def test_write_survives_a_crash_only_once():
    disk = compacted_log()
    disk.stage(vote(61))
    disk.write()
    disk.crash(AlwaysHighest(), power_cut=False)
    assert list(disk.load().surviving_records) == records_of(vote(61))
    disk.has_space()
    write_durably(disk, peer_position(2, batch=2))
    assert not disk.copy().load().surviving_records


def test_log_that_skips_writes_is_detected_at_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = opened_log()
    monkeypatch.setattr(SegmentStorage, "_write", lambda self, batch: None)
    write_durably(disk, promise(1))
    disk.crash(AlwaysHighest(), power_cut=False)
    with pytest.raises(Violation, match="durable"):
        disk.load()


def test_corrupt_log_is_rejected_or_recovers_its_promise() -> None:
    refused = 0
    for seed in range(20):
        disk = opened_log()
        write_durably(disk, promise(1))
        disk.crash(AlwaysHighest(), power_cut=False)
        assert disk.damage.apply("bit rot", random.Random(seed))
        try:
            assert replay(disk.load().records).promised == Ballot(1, 1)
        except DataDamaged:
            refused += 1
    assert refused > 10


def test_unreported_record_loss_is_a_violation_unless_the_record_was_rewritten() -> None:
    disk = opened_log()
    record = AcceptedRecord(Ballot(1, 1), 1, Value(1, b"x"))
    write_durably(disk, Persist((record,), ()))
    disk._check_corrupt_log([], [record], 0, ())
    with pytest.raises(Violation, match="does not report the loss"):
        disk._check_corrupt_log([], [], 0, ())


def test_full_disk_is_reported_before_a_write_fails() -> None:
    disk = opened_log()
    disk.set_full(True)
    number = 0
    while disk.has_space():
        number += 1
        value = Value(1, bytes(4000))
        disk.stage(Persist((AcceptedRecord(Ballot(1, 1), number, value),), ()))
        assert disk.write() == ([], True)
        disk.complete()
        disk.write()
    assert number > 0
    disk.set_full(False)
    assert disk.has_space()


def test_log_on_a_full_disk_starts_only_after_space_is_freed() -> None:
    disk = opened_log()
    write_durably(disk, promise(1))
    disk.crash(AlwaysHighest(), power_cut=False)
    disk.set_full(True)
    with pytest.raises(StorageFull):
        disk.load()
    disk.set_full(False)
    assert list(disk.load().records) == records_of(promise(1))


def test_log_in_use_refuses_a_second_process() -> None:
    assert opened_log().rejects_second_process()
