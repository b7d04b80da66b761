"""Store snapshots that are streamed during writes equal those that are read in one step."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Callable, Iterator
from random import Random

import pytest

from benchmarks.support.call_counter import CallCounter
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common import key_index, snapshot_records
from statemachines.edge_config import client, mvcc
from statemachines.edge_config.client import Delete, Put
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig

LIMITS = EdgeConfigLimits(keep_revisions=20)


@pytest.fixture
def tiny_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use tiny chunks and key blocks, so that many writes interleave with a snapshot."""
    monkeypatch.setattr(snapshot_records, "CHUNK_BYTES_MAX", 40)
    monkeypatch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)


def apply_random_command(machine: EdgeConfig, rng: Random, number: int) -> None:
    """Write or delete some of 40 keys, compact, or change the retention."""
    key, other = (f"k{each:02}" for each in rng.sample(range(40), 2))
    commands: list[Callable[[], bytes]] = [
        *([lambda: client.put_command(key, b"%d" % number)] * 6),
        *([lambda: client.delete_command(key)] * 4),
        *([lambda: client.transaction_command([], [Put(key, b""), Delete(other)])] * 3),
        lambda: client.compact_command(max(0, number - rng.randrange(30))),
        lambda: client.retain_command(rng.randrange(1, 30)),
    ]
    try:
        machine.apply(rng.choice(commands)(), Stamp(number + 1, 0, number))
    except CommandFailed:
        pass  # a compaction of a future revision


@pytest.mark.usefixtures("tiny_pieces")
@pytest.mark.parametrize("seed", range(60))
def test_streamed_snapshot_is_unaffected_by_concurrent_writes(seed: int) -> None:
    rng = Random(seed)
    machine = EdgeConfig(LIMITS)
    reading: list[tuple[Iterator[bytes], list[bytes], list[bytes]]] = []
    whole = 0
    for number in range(400):
        apply_random_command(machine, rng, number)
        if len(reading) < 3 and rng.random() < 0.05:
            reading.append((machine.snapshot(), [], list(machine.snapshot())))
        for chunks, taken, right in list(reading):
            for _ in range(rng.choice((0, 0, 1, 3))):
                chunk = next(chunks, None)
                if chunk is None:
                    assert taken == right
                    reading.remove((chunks, taken, right))
                    whole += 1
                    break
                taken.append(chunk)
    for chunks, taken, right in reading:
        assert [*taken, *chunks] == right
    assert whole > 0
    copy = EdgeConfig()
    copy.restore(machine.snapshot())
    assert list(copy.snapshot()) == list(machine.snapshot())


@pytest.mark.usefixtures("tiny_pieces")
def test_snapshot_capture_is_freed_once_read_or_abandoned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    captures: list[weakref.ref[mvcc.StoreCapture]] = []
    capture_now = mvcc.MvccStore.capture

    def capture_and_look(store: mvcc.MvccStore, limit: int | None) -> mvcc.StoreCapture:
        capture = capture_now(store, limit)
        captures.append(weakref.ref(capture))
        return capture

    monkeypatch.setattr(mvcc.MvccStore, "capture", capture_and_look)
    machine = EdgeConfig(LIMITS)
    rng = Random(1)
    for number in range(100):
        apply_random_command(machine, rng, number)
    never_read, half_read, read = (machine.snapshot() for _ in range(3))
    next(half_read)
    assert [each() is None for each in captures] == [False, False, False]
    list(read)
    del never_read, half_read
    gc.collect()
    assert [each() is None for each in captures] == [True, True, True]


def test_started_snapshot_is_unaffected_by_later_compaction_and_retention() -> None:
    machine = EdgeConfig(EdgeConfigLimits(keep_revisions=5000))
    for number in range(3000):
        machine.apply(client.put_command(f"k{number % 7}", b"%d" % number), Stamp(1, number, 0))
    right = list(machine.snapshot())
    chunks = machine.snapshot()
    for command in (client.compact_command(3000), client.retain_command(1)):
        machine.apply(command, Stamp(2, 0, 0))
    machine.apply(client.delete_command("k3"), Stamp(3, 0, 0))
    assert list(chunks) == right


@pytest.mark.parametrize("seed", range(5))
def test_put_and_single_put_transaction_produce_the_same_state(seed: int) -> None:
    rng = Random(seed)
    alone, together = EdgeConfig(LIMITS), EdgeConfig(LIMITS)
    for number in range(200):
        key, at = f"k{rng.randrange(20):02}", Stamp(number + 1, 0, number)
        if rng.random() < 0.2:
            alone.apply(client.delete_command(key), at)
            together.apply(client.delete_command(key), at)
        else:
            put = Put(key, b"%d" % number)
            alone.apply(client.put_command(put.key, put.value), at)
            together.apply(client.transaction_command([], [put]), at)
    assert list(alone.snapshot()) == list(together.snapshot())
    assert alone.query(client.stats_query()) == together.query(client.stats_query())


@pytest.mark.usefixtures("tiny_pieces")
@pytest.mark.parametrize("is_second_import", [False, True])
def test_work_per_chunk_does_not_grow_with_the_recently_imported_keys(is_second_import):
    """A node reads each chunk in its event loop, and the first few for every status request."""

    def most_calls(batches):
        machine = EdgeConfig()
        keys = [[f"k/{batch}/{each}" for each in range(20)] for batch in range(batches)]
        puts = [client.transaction_command([], [Put(key, b"") for key in each]) for each in keys]
        deletes = [client.transaction_command([], [Delete(key) for key in each]) for each in keys]
        second_import = [*deletes, *puts, client.compact_command(2 * batches)]
        for slot, command in enumerate(puts + second_import * is_second_import, 1):
            machine.apply(command, Stamp(slot, 0, slot))
        chunks, calls, chunk = machine.snapshot(), [], b""
        while chunk is not None:
            with CallCounter(__file__) as counter:
                chunk = next(chunks, None)
            calls.append(counter.python)
        return max(calls)

    assert most_calls(50) < 2 * most_calls(5)
