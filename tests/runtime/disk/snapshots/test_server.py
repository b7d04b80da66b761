"""Serving snapshots: adaptive chunk sizes, the rate limit, and fairness between fetchers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from paxos.core.events import Event, SnapshotSpoilt
from paxos.core.messages import SnapshotChunk, SnapshotName
from paxos.runtime.disk.snapshots.server import Fetcher, SnapshotServer
from paxos.runtime.disk.snapshots.window import CHUNK_MIN_BYTES, INITIAL_WINDOW_BYTES
from paxos.runtime.options import NodeOptions
from paxos.storage.base import Identity
from paxos.storage.memory import MemoryStorage

pytestmark = pytest.mark.usefixtures("autojump_clock")

PEER, OTHER, CLIENT = Fetcher(False, 2), Fetcher(False, 3), Fetcher(True, 9)
CHUNK_MAX = 256 * 1024
SIZE = 4 * 1024 * 1024
FAST = 2**50


def storage_with_snapshot(size: int = SIZE) -> tuple[MemoryStorage, SnapshotName, bytes]:
    storage = MemoryStorage(Identity("0" * 32, 1, 1))
    storage.load()
    data = bytes(range(256)) * (size // 256)
    writer = storage.begin_snapshot(5)
    writer.write(data)
    return storage, writer.finish(), data


class ServerHarness:
    """A server, and fetchers whose links carry ``rates`` bytes a second."""

    def __init__(self, storage: MemoryStorage, rate: int = FAST) -> None:
        self.storage = storage
        self.told: list[Event] = []
        self.sent: list[tuple[float, Fetcher, SnapshotChunk]] = []
        self.unsent: dict[Fetcher, int] = {}
        self._came = trio.Event()
        self.server = SnapshotServer(
            storage,
            NodeOptions(snapshot_bytes_per_s=rate),
            CHUNK_MAX,
            1,
            send=self._send,
            unsent_bytes=lambda fetcher: self.unsent.get(fetcher, 0),
            emit=self.told.append,
        )

    def _send(self, fetcher: Fetcher, chunk: SnapshotChunk) -> bool:
        self.sent.append((trio.current_time(), fetcher, chunk))
        came, self._came = self._came, trio.Event()
        came.set()
        return True

    async def chunk(self, fetcher: Fetcher) -> SnapshotChunk:
        """Wait for the next piece for ``fetcher`` and take it out."""
        while True:
            for position, (_, to, chunk) in enumerate(self.sent):
                if to == fetcher:
                    del self.sent[position]
                    return chunk
            await self._came.wait()

    async def fetch(
        self, fetcher: Fetcher, name: SnapshotName, bytes_per_s: float = FAST
    ) -> tuple[bytes, list[int]]:
        """Fetch all of it over a link of that speed; return it and the sizes of the pieces."""
        data, sizes = b"", []
        while len(data) < name.size:
            self.server.enqueue(fetcher, name, len(data))
            chunk = await self.chunk(fetcher)
            assert chunk.offset == len(data)
            with trio.move_on_after(len(chunk.data) / bytes_per_s):
                await trio.sleep_forever()
            data += chunk.data
            sizes.append(len(chunk.data))
        return data, sizes


@asynccontextmanager
async def running_server(storage: MemoryStorage, rate: int = FAST) -> AsyncIterator[ServerHarness]:
    world = ServerHarness(storage, rate)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.server.run)
        yield world
        nursery.cancel_scope.cancel()


async def test_chunk_size_grows_on_a_fast_connection() -> None:
    storage, name, data = storage_with_snapshot()
    async with running_server(storage) as world:
        got, sizes = await world.fetch(PEER, name)
    assert got == data
    assert sizes[:2] == [CHUNK_MIN_BYTES, INITIAL_WINDOW_BYTES]
    assert max(sizes) == CHUNK_MAX


async def test_chunks_shrink_to_transfer_within_100_ms_on_a_slow_connection() -> None:
    storage, name, data = storage_with_snapshot(512 * 1024)
    async with running_server(storage) as world:
        got, sizes = await world.fetch(PEER, name, bytes_per_s=125_000)
    assert got == data
    assert min(sizes[2:-1]) >= CHUNK_MIN_BYTES
    # After the first few, no piece keeps a heartbeat waiting for longer than that.
    assert max(sizes[3:]) <= 12_500


async def test_concurrent_downloads_share_the_rate_limit() -> None:
    storage, name, _ = storage_with_snapshot()
    async with running_server(storage, rate=1024 * 1024) as world:
        start = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.fetch, PEER, name)
            nursery.start_soon(world.fetch, CLIENT, name)
        took_s = trio.current_time() - start
    assert 2 * SIZE / 2**20 - 1 <= took_s <= 2 * SIZE / 2**20 + 1


async def test_slow_fetcher_does_not_block_the_others() -> None:
    storage, name, data = storage_with_snapshot()
    async with running_server(storage) as world:
        world.unsent[PEER] = NodeOptions().snapshot_unsent_bytes_max
        world.server.enqueue(PEER, name, 0)
        got, _ = await world.fetch(OTHER, name)
        assert got == data
        assert all(to != PEER for _, to, _ in world.sent)
        world.unsent[PEER] = 0
        assert (await world.chunk(PEER)).data == data[:CHUNK_MIN_BYTES]


async def test_request_for_a_missing_snapshot_gets_an_empty_chunk() -> None:
    storage, name, _ = storage_with_snapshot()
    other = name._replace(through=4)
    async with running_server(storage) as world:
        world.server.enqueue(CLIENT, other, 0)
        assert await world.chunk(CLIENT) == SnapshotChunk(other, 0, b"")


async def test_corrupt_snapshot_is_reported_and_not_served() -> None:
    storage, name, _ = storage_with_snapshot()
    storage.spoil_snapshot(name)
    async with running_server(storage) as world:
        world.server.enqueue(PEER, name, 0)
        assert await world.chunk(PEER) == SnapshotChunk(name, 0, b"")
    assert world.told == [SnapshotSpoilt(name)]


async def test_disconnected_fetchers_pending_requests_are_dropped() -> None:
    storage, name, data = storage_with_snapshot()
    async with running_server(storage) as world:
        for offset in (0, 100):
            world.server.enqueue(PEER, name, offset)
        world.server.remove_fetcher(PEER)
        world.server.remove_fetcher(OTHER)
        got, _ = await world.fetch(OTHER, name)
        assert got == data
        assert all(to != PEER for _, to, _ in world.sent)


async def test_only_the_latest_unexpected_request_is_served() -> None:
    storage, name, _ = storage_with_snapshot()
    async with running_server(storage) as world:
        for offset in range(8):
            world.server.enqueue(PEER, name, offset)
        await trio.sleep(1)
        assert [chunk.offset for _, _, chunk in world.sent] == [7]


async def test_server_sends_ahead_on_a_long_link_and_goes_back_after_a_loss() -> None:
    storage, name, _ = storage_with_snapshot()
    async with running_server(storage) as world:
        offsets = []
        for offset in (0, CHUNK_MIN_BYTES, CHUNK_MIN_BYTES):
            world.server.enqueue(PEER, name, offset)
            await trio.sleep(0.6)
            offsets.append([chunk.offset // 1024 for _, _, chunk in world.sent])
            world.sent.clear()
    assert offsets == [[0], [2, 10, 18, 26], [2]]
