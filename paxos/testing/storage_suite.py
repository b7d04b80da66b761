"""A conformance suite for storage back ends.

It checks the contract of ``paxos.storage.base``: synced records survive SIGKILL and power loss, a
write torn by a crash is discarded, and corruption is always reported.

Each check takes a factory of *benches*, which are data directories with fault injection, and raises
``StorageBroken`` on failure. With pytest::

    @pytest.mark.parametrize("check", storage_suite.CHECKS, ids=lambda check: check.__name__)
    def test_my_storage_keeps_the_contract(check, tmp_path):
        check(lambda: MyBench(tmp_path / secrets.token_hex(4)))

Without pytest, call ``storage_suite.check_storage(MyBench)``. Example benches are in
``paxos.testing.storage_benches``, and the snapshot checks in ``paxos.testing.snapshot_checks``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

from paxos.core.ballot import Ballot
from paxos.core.records import PromisedRecord, Record, replay
from paxos.storage.base import (
    DirectoryInUse,
    Identity,
    Storage,
    StorageError,
    StorageFailed,
    StorageFull,
    WrongIdentity,
)
from paxos.storage.segment_format import BLOCK, SECTOR
from paxos.testing import snapshot_checks
from paxos.testing.storage_benches import (
    IDENTITY,
    Act,
    Bench,
    MemoryBench,
    SegmentBench,
    SqliteBench,
    subsets,
)
from paxos.testing.storage_cases import (
    Check,
    StorageBroken,
    accepted,
    broken,
    expect,
    expect_found,
    expect_raised,
    flat,
    read,
    record_batches,
    write,
)

__all__ = [
    "CHECKS",
    "IDENTITY",
    "Act",
    "Bench",
    "Check",
    "MemoryBench",
    "SegmentBench",
    "SqliteBench",
    "StorageBroken",
    "check_storage",
    "record_batches",
    "subsets",
]


def check_new_log_is_empty(make: Callable[[], Bench]) -> None:
    """A new log is empty, no matter how often it is opened."""
    bench = make()
    for time in ("first", "second", "third"):
        expect_found(bench, [], f"opened for the {time} time")
    bench.power_cut()
    expect_found(bench, [], "after a power cut")


def check_synced_records_are_found_again(make: Callable[[], Bench]) -> None:
    """Synced records are returned in order after a close, kill or power cut."""
    bench = make()
    rng = Random(1)
    written: list[Record] = []
    for round_, end in enumerate((Storage.close, None, "power", "power", None, Storage.close)):
        storage = bench.open()
        expect(list(storage.load().records) == written, f"round {round_}: records are missing")
        batches = record_batches(rng, 6)
        write(storage, batches)
        written += flat(batches)
        if end is None:
            bench.kill()
        elif end == "power":
            bench.power_cut()
        else:
            storage.close()
    expect_found(bench, written, "at the end")


def check_records_of_every_size_are_kept(make: Callable[[], Bench]) -> None:
    """Records of any size survive a power cut.

    The check covers sizes near the sector and block sizes, very large records, and records that
    contain only zeros.
    """
    bench = make()
    storage = bench.open()
    storage.load()
    rng = Random(2)
    written: list[Record] = []
    edges = [edge + more for edge in (0, SECTOR, BLOCK, 3 * BLOCK) for more in range(-40, 4)]
    for slot, size in enumerate((*filter(lambda size: size >= 0, edges), 60_000, 4_000_000), 1):
        for commands in (bytes(size), rng.randbytes(size)):
            storage.append(accepted(slot, commands))
            written += accepted(slot, commands)
        storage.append([PromisedRecord(Ballot(slot, 2))])
        written.append(PromisedRecord(Ballot(slot, 2)))
        storage.sync()
    bench.power_cut()
    expect_found(bench, written, "after a power cut")


def check_unsynced_records_are_gone(make: Callable[[], Bench]) -> None:
    """Records that were staged but not synced disappear without affecting the log."""
    bench = make()
    for end in (bench.kill, bench.power_cut):
        storage = bench.open()
        storage.load()
        storage.append(accepted(1))
        end()
        expect_found(bench, [], f"staged, then {end.__name__}")
    storage = bench.open()
    storage.load()
    storage.sync()
    storage.append(())
    storage.sync()
    storage.append(accepted(1))
    storage.close()
    expect_found(bench, [], "staged, then closed")


def check_crash_anywhere_loses_nothing_synced(make: Callable[[], Bench]) -> None:
    """After a crash at any point, recovery returns a prefix of the written records.

    The prefix must include every synced record, although any unsynced sector may be lost.
    Everything that recovery returns must be durable from then on.
    """
    rng = Random(3)
    batches = record_batches(rng, 5, 1200)
    written = flat(batches)
    more = accepted(99, b"after the crash")
    for number, (bench, synced) in enumerate(
        make().crashes([partial(write, batches=[each]) for each in batches])
    ):
        when = f"crash {number}, after {synced} batches"
        storage = bench.open()
        loaded = storage.load()
        expect(loaded.damage is None, f"{when}: false report of corruption: {loaded.damage}")
        found = list(loaded.records)
        expect(found == written[: len(found)], f"{when}: found records that were never written")
        expect(len(found) >= len(flat(batches[:synced])), f"{when}: synced records are lost")
        bench.power_cut()
        expect_found(bench, found, f"{when}: a power cut right after recovery")
        storage = bench.open()
        storage.load()
        write(storage, [more])
        bench.power_cut()
        expect_found(bench, [*found, *more], f"{when}: a further write, then a power cut")


def check_failed_sync_is_final(make: Callable[[], Bench]) -> None:
    """After a failed sync, the log rejects all writes and keeps the records synced earlier."""
    for good in range(6):
        bench = make()
        storage = bench.open()
        storage.load()
        batches = record_batches(Random(good), good)
        write(storage, batches)
        storage.append(accepted(50))
        bench.break_sync()
        expect_raised(StorageFailed, storage.sync, f"sync {good + 1} failed without raising")
        expect_raised(StorageFailed, storage.sync, "a sync succeeded after a failed sync")
        more = partial(storage.append, accepted(51))
        expect_raised(StorageFailed, more, "records are accepted after a failed sync")
        expect(storage.room_bytes == 0, "room_bytes is not 0 after a failed sync")
        bench.power_cut()
        found = read(bench, "after a failed sync and a power cut")
        written = flat(batches)
        expect(found[: len(written)] == written, "a failed sync lost previously synced records")


def check_full_disk_is_seen_before_a_write(make: Callable[[], Bench]) -> None:
    """``reserve`` detects a full disk. No data is lost, and writes resume once space is freed."""
    bench = make()
    storage = bench.open()
    storage.load()
    storage.reserve()
    bench.fill(True)
    written: list[Record] = []
    for slot in range(1, 200):
        try:
            storage.reserve()
        except StorageFull:
            break
        if storage.room_bytes < BLOCK:
            broken("the log is out of space, but reserve does not raise")
        write(storage, [accepted(slot)])
        written += accepted(slot)
    else:
        broken("the disk is full, but reserve never raises")
    expect_raised(StorageFull, storage.reserve, "a second reserve on a full disk does not raise")
    bench.fill(False)
    storage.reserve()
    expect(storage.room_bytes >= BLOCK, "space is free again, but room_bytes is too low")
    write(storage, [accepted(500)])
    bench.power_cut()
    expect_found(bench, [*written, *accepted(500)], "after a full disk")


def check_one_process_per_directory(make: Callable[[], Bench]) -> None:
    """A directory cannot be opened twice, but can be reopened after a close or a crash."""
    bench = make()
    storage = bench.open()
    expect_raised(DirectoryInUse, bench.open, "two logs opened one directory")
    storage.load()
    write(storage, [accepted(1)])
    expect_raised(DirectoryInUse, bench.open, "two logs opened one directory, one in use")
    storage.close()
    bench.open().close()
    bench.open()
    bench.kill()
    expect_found(bench, accepted(1), "after the holder was killed")


def check_directory_of_another_node_is_refused(make: Callable[[], Bench]) -> None:
    """Opening with the wrong cluster, node or incarnation fails and changes nothing."""
    bench = make()
    cluster, node, incarnation = bench.identity
    for other in (
        Identity("ff" + cluster[2:], node, incarnation),
        Identity(cluster, node + 1, incarnation),
        Identity(cluster, node, incarnation + 1),
    ):
        expect_raised(WrongIdentity, partial(bench.open, other), f"opened as {other}")
    storage = bench.open(bench.identity)
    expect(storage.identity == bench.identity, "the log reports the wrong identity")
    storage.close()
    expect_found(bench, [], "after wrong identities")


def check_changed_bit_is_told(make: Callable[[], Bench]) -> None:
    """A flipped bit in any field is reported, and never silently drops or changes records."""
    bench = make()
    for batches in (record_batches(Random(5), 4, 300), record_batches(Random(6), 3, 300)):
        storage = bench.open()
        storage.load()
        write(storage, batches)
        storage.close()
    for what, flipped in bench.flips():
        try:
            storage = flipped.open()
            damage = storage.load().damage
            storage.close()
        except StorageError as error:
            expect(str(error), f"{what}: the error has an empty message")
            continue
        expect(damage is not None, f"{what}: not detected")
        assert damage is not None
        expect(damage.findings, f"{what}: corruption is reported without a finding")
        expect(
            damage.unknown or not damage.hides_promise,
            f"{what}: hides_promise is set, but no slot is unknown",
        )


def check_replay_is_the_same_as_in_memory(make: Callable[[], Bench]) -> None:
    """After random writes and crashes, replay gives the same state as the written records."""
    for seed in range(10, 16):
        rng = Random(seed)
        bench = make()
        written: list[Record] = []
        for _ in range(4):
            storage = bench.open()
            found = list(storage.load().records)
            expect(replay(found) == replay(written), f"seed {seed}: replay gives a different state")
            batches = record_batches(rng, rng.randint(0, 8))
            write(storage, batches)
            written += flat(batches)
            rng.choice((bench.kill, bench.power_cut, storage.close))()


CHECKS: tuple[Check, ...] = (
    check_new_log_is_empty,
    check_synced_records_are_found_again,
    check_records_of_every_size_are_kept,
    check_unsynced_records_are_gone,
    check_crash_anywhere_loses_nothing_synced,
    check_failed_sync_is_final,
    check_full_disk_is_seen_before_a_write,
    check_one_process_per_directory,
    check_directory_of_another_node_is_refused,
    check_changed_bit_is_told,
    check_replay_is_the_same_as_in_memory,
    *snapshot_checks.CHECKS,
)
"""All checks of the suite."""


def check_storage(make: Callable[[], Bench]) -> None:
    """Run all checks on a back end.

    Args:
        make: Returns a bench with a new data directory on each call.

    Raises:
        StorageBroken: A check failed.
    """
    for check in CHECKS:
        check(make)
