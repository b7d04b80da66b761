"""Saving snapshots incrementally and durably, and verifying downloaded ones."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from paxos.codec import snapshot as snapshot_format
from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.effects import StoreChunk
from paxos.core.errors import InvariantBroken
from paxos.core.events import (
    Event,
    SnapshotFetched,
    SnapshotNotSaved,
    SnapshotSaved,
    SnapshotSpoilt,
)
from paxos.core.ids import Voter
from paxos.core.messages import SnapshotName
from paxos.core.snapshot import Snapshot, SnapshotHead, SnapshotPart
from paxos.runtime.disk.snapshots import store as snapshots
from paxos.runtime.disk.snapshots.store import SnapshotFetcher, SnapshotSaver, open_stored_snapshot
from paxos.runtime.options import NodeOptions
from paxos.storage import segments
from paxos.storage.base import Identity, StorageFailed
from paxos.storage.memory import MemorySnapshot, MemoryStorage
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("autojump_clock")

IDENTITY = Identity("0" * 32, 1, 1)
INITIAL_CONFIGURATION = Governing(1, Configuration(1, Quorums.majority([Voter(1, 1)])))
EAGER = NodeOptions(snapshot_slice_s=1e-9, snapshot_pause_s=0.01, disk_retry_s=1.0)
"""Every part is a slice of its own."""


def snapshot(chunks: list[bytes], through: int = 7) -> Snapshot:
    head = SnapshotHead(through, 5, 100, b"d" * 16, (INITIAL_CONFIGURATION,))
    return Snapshot(head, lambda: (SnapshotPart("m", chunk) for chunk in chunks))


def encoded(chunks: list[bytes], through: int = 7) -> tuple[SnapshotName, bytes]:
    data = b"".join(snapshot_format.encode(snapshot(chunks, through)))
    return SnapshotName(through, len(data), hashlib.blake2b(data, digest_size=16).digest()), data


def chunks_of(stored: Snapshot) -> list[bytes]:
    return [part.chunk for part in stored.parts()]


async def elapse(seconds: float) -> None:
    with trio.move_on_after(seconds):
        await trio.sleep_forever()


class EventQueue:
    """Collects reported events, and lets a test wait for the next."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[Event](100)

    def tell(self, event: Event) -> None:
        self._send.send_nowait(event)

    async def next(self) -> Event:
        return await self._receive.receive()

    @property
    def pending(self) -> int:
        return self._receive.statistics().current_buffer_used


def loaded(storage: MemoryStorage) -> MemoryStorage:
    storage.load()
    return storage


@asynccontextmanager
async def saving(
    storage: Any, options: NodeOptions = EAGER
) -> AsyncIterator[tuple[SnapshotSaver, EventQueue]]:
    heard = EventQueue()
    saver = SnapshotSaver(storage, options, 1, heard.tell)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(saver.run)
        yield saver, heard
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def fetching(
    storage: Any, room_made: Callable[[], None] = lambda: None
) -> AsyncIterator[tuple[SnapshotFetcher, EventQueue]]:
    heard = EventQueue()
    fetcher = SnapshotFetcher(storage, EAGER, 1, heard.tell, room_made, is_wanted=lambda _: True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetcher.run)
        yield fetcher, heard
        nursery.cancel_scope.cancel()


# --- saving ------------------------------------------------------------


async def test_saved_snapshot_is_readable_once_reported() -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    parts = [bytes([number]) * 50_000 for number in range(60)]
    async with saving(storage) as (saver, heard):
        saver.save(snapshot(parts))
        event = await heard.next()
    assert isinstance(event, SnapshotSaved)
    assert storage.snapshots == (event.name,)
    assert event.name == encoded(parts)[0]
    assert chunks_of(open_stored_snapshot(storage, event.name)) == parts
    assert saver.progress is None
    assert saver.last_error == ""


async def test_saving_a_snapshot_yields_to_other_tasks() -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    between = 0

    def parts() -> Iterator[SnapshotPart]:
        for number in range(20):
            yield SnapshotPart("m", bytes([number]) * 100_000)
            taken.append(between)

    taken: list[int] = []
    async with saving(storage) as (saver, heard), trio.open_nursery() as nursery:

        async def tick() -> None:
            nonlocal between
            while True:
                await elapse(EAGER.snapshot_pause_s)
                between += 1

        nursery.start_soon(tick)
        saver.save(Snapshot(snapshot([]).head, parts))
        assert isinstance(await heard.next(), SnapshotSaved)
        nursery.cancel_scope.cancel()
    # Never more than a few parts without a pause in which the other task had its turn.
    assert max(taken.count(moment) for moment in taken) <= 3


@pytest.mark.parametrize(("command_s", "slice_ms"), [(0.004, 2), (0.02, 10), (5, 20)])
async def test_slices_grow_with_the_commands_that_prolong_the_pauses(
    autojump_clock, monkeypatch, command_s, slice_ms
):
    slices = [0]  # in parts, each of which takes a millisecond

    def parts():
        for _ in range(100):
            slices[-1] += 1
            yield SnapshotPart("m", bytes(70_000))

    async def run_a_command(seconds):
        if seconds == NodeOptions().snapshot_pause_s:
            autojump_clock.jump(command_s)
            slices.append(0)

    monkeypatch.setattr(snapshots, "time", SimpleNamespace(perf_counter=lambda: sum(slices) / 999))
    monkeypatch.setattr(trio, "sleep", run_a_command)
    async with saving(loaded(MemoryStorage(IDENTITY)), NodeOptions()) as (saver, heard):
        saver.save(Snapshot(snapshot([]).head, parts))
        assert isinstance(await heard.next(), SnapshotSaved)
    assert set(slices[1:-1]) == {slice_ms}


async def test_snapshot_on_a_full_disk_fails_and_the_next_one_succeeds() -> None:
    storage = loaded(MemoryStorage(IDENTITY, capacity=200_000))
    async with saving(storage) as (saver, heard):
        saver.save(snapshot([bytes(100_000)] * 30))
        assert await heard.next() == SnapshotNotSaved(7)
        assert "full" in saver.last_error
        assert storage.snapshots == ()
        storage.capacity = 2**30
        saver.save(snapshot([bytes(100_000)] * 30, through=9))
        assert isinstance(await heard.next(), SnapshotSaved)
        assert saver.last_error == ""


async def test_temporary_snapshot_keeps_the_error_of_a_full_disk():
    async with saving(loaded(MemoryStorage(IDENTITY, capacity=200_000))) as (saver, heard):
        saver.save(snapshot([bytes(100_000)] * 3))
        assert await heard.next() == SnapshotNotSaved(7)
        saver.save(
            snapshot([bytes(100_000)] * 3), MemorySnapshot(7, lambda: 2**30, lambda *_: None)
        )
        assert isinstance(await heard.next(), SnapshotSaved)
        assert "full" in saver.last_error


async def test_state_machine_exception_aborts_the_snapshot_and_records_the_reason() -> None:
    storage = loaded(MemoryStorage(IDENTITY))

    def parts() -> Iterator[SnapshotPart]:
        yield SnapshotPart("m", b"x")
        raise KeyError("nothing")

    async with saving(storage) as (saver, heard):
        saver.save(Snapshot(snapshot([]).head, parts))
        assert await heard.next() == SnapshotNotSaved(7)
        assert "KeyError" in saver.last_error
        assert storage.snapshots == ()


async def test_disk_failure_during_a_snapshot_stops_the_node() -> None:
    class Broken(MemoryStorage):
        def begin_snapshot(self, through: int) -> Any:
            raise StorageFailed("no more")

    with pytest.RaisesGroup(StorageFailed):
        async with saving(loaded(Broken(IDENTITY))) as (saver, _):
            saver.save(snapshot([b"x"]))
            await trio.sleep_forever()


async def test_concurrent_snapshot_save_raises_an_invariant_error() -> None:
    async with saving(loaded(MemoryStorage(IDENTITY))) as (saver, _):
        saver.save(snapshot([b"x"]))
        with pytest.raises(InvariantBroken):
            saver.save(snapshot([b"x"]))


async def test_shutdown_during_a_snapshot_leaves_no_partial_snapshot(tmp_path: Path) -> None:
    def parts() -> Iterator[SnapshotPart]:
        while True:
            begun.set()
            yield SnapshotPart("m", bytes(100_000))

    def snapshot_files() -> list[Path]:
        return list(tmp_path.rglob("snapshot-*"))

    begun = trio.Event()
    segments.create(tmp_path, IDENTITY)
    with closing(segments.open_segments(tmp_path, segment_bytes=2**20)) as storage:
        storage.load()
        async with saving(storage) as (saver, heard):
            saver.save(Snapshot(snapshot([]).head, parts))
            await begun.wait()
            assert len(snapshot_files()) == 1
        assert snapshot_files() == []
        assert storage.snapshots == ()
    assert heard.pending == 0


# --- fetching ------------------------------------------------------------


def pieces(name: SnapshotName, data: bytes, size: int = 10_000) -> list[StoreChunk]:
    return [
        StoreChunk(name, start, data[start : start + size]) for start in range(0, len(data), size)
    ]


async def test_fetched_snapshot_is_reported_once_durable_and_verified() -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    parts = [bytes([number]) * 5_000 for number in range(20)]
    name, data = encoded(parts)
    async with fetching(storage) as (fetcher, heard):
        for piece in pieces(name, data):
            fetcher.store(piece)
        event = await heard.next()
    assert isinstance(event, SnapshotFetched)
    assert event.name == name
    assert storage.snapshots == (name,)
    assert event.snapshot.head.through == 7
    assert chunks_of(event.snapshot) == parts


@pytest.mark.parametrize("flaw", ["a byte differs", "too much", "of another slot", "nonsense"])
async def test_invalid_fetched_snapshot_is_reported_corrupt_and_not_stored(flaw: str) -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    name, data = encoded([b"x" * 30_000])
    if flaw == "a byte differs":
        data = data[:20_000] + b"y" + data[20_001:]
    elif flaw == "too much":
        data += b"more"
    elif flaw == "of another slot":
        name = name._replace(through=8)
    else:
        data = b"z" * name.size
        name = SnapshotName(7, len(data), hashlib.blake2b(data, digest_size=16).digest())
    async with fetching(storage) as (fetcher, heard):
        for piece in pieces(name, data):
            fetcher.store(piece)
        assert await heard.next() == SnapshotSpoilt(name)
        assert fetcher.last_error
        assert storage.snapshots == ()


async def test_fetched_snapshot_superseded_by_local_ones_is_discarded() -> None:
    """The node has saved two newer snapshots, so storage drops the fetched one on completion."""
    storage = loaded(MemoryStorage(IDENTITY))
    async with saving(storage) as (saver, heard):
        for through in (8, 9):
            saver.save(snapshot([b"x"], through=through))
            await heard.next()
    name, data = encoded([b"x" * 30_000])
    async with fetching(storage) as (fetcher, heard):
        for piece in pieces(name, data):
            fetcher.store(piece)
        assert await heard.next() == SnapshotSpoilt(name)
    assert [each.through for each in storage.snapshots] == [8, 9]


async def test_out_of_order_chunks_are_dropped_and_offset_0_restarts_the_download() -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    name, data = encoded([b"x" * 30_000])
    first, second, third, *rest = pieces(name, data)
    async with fetching(storage) as (fetcher, heard):
        # A chunk of an abandoned download, a restart, a gap, a duplicate, and then the rest.
        for piece in (second, first, second, first, *rest[-1:], second, second, third, *rest):
            fetcher.store(piece)
        assert isinstance(await heard.next(), SnapshotFetched)
        assert heard.pending == 0


async def test_download_on_a_full_disk_fails_after_the_retry_delay() -> None:
    storage = loaded(MemoryStorage(IDENTITY, capacity=20_000))
    name, data = encoded([b"x" * 50_000])
    async with fetching(storage) as (fetcher, heard):
        start = trio.current_time()
        for piece in pieces(name, data):
            fetcher.store(piece)
        assert await heard.next() == SnapshotSpoilt(name)
        assert trio.current_time() - start >= EAGER.disk_retry_s
        assert "full" in fetcher.last_error


async def test_fetcher_applies_backpressure_until_its_backlog_is_written() -> None:
    storage = loaded(MemoryStorage(IDENTITY))
    name, data = encoded([b"x" * 200_000])
    room = trio.Event()
    async with fetching(storage, room.set) as (fetcher, heard):
        congested = [fetcher.is_backlog_full]
        for piece in pieces(name, data)[: snapshots.PENDING_CHUNKS_MAX]:
            fetcher.store(piece)
            congested.append(fetcher.is_backlog_full)
        await room.wait()
        congested.append(fetcher.is_backlog_full)
        assert congested == [False] * snapshots.PENDING_CHUNKS_MAX + [True, False]
        assert heard.pending == 0


async def test_purge_drops_a_partial_download_only_if_it_is_older() -> None:
    name, data = encoded([b"state"])
    async with fetching(loaded(MemoryStorage(IDENTITY))) as (fetcher, _):
        fetcher.store(StoreChunk(name, 0, data[:10]))
        assert not fetcher.drop_before(name.through + 1)  # the chunk is not written yet
        await until(lambda: fetcher.drop_before(name.through))
        assert fetcher.progress is not None
        assert fetcher.drop_before(name.through + 1)
        assert fetcher.progress is None
