"""How a holder learns that it lost its lease, with trio, asyncio and the blocking client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

import paxos
from paxos import blocking
from paxos.client.sync.wrappers import AsyncAdapter, run_sync
from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import EdgeConfigClient
from tests.client.flavors import MACHINES
from tests.waiting import HANG_GUARD_S, wait_until

SECONDS = 0.9
"""Renewed every 0.3 seconds, so a holder learns of a revocation within that time."""


async def end_lease(client: Any, held: Any) -> None:
    await EdgeConfigClient(client).end(held.lease)


def test_losing_a_lock_cancels_its_with_block_under_trio() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            with pytest.raises(LeaseLost, match="'it' was lost"):
                async with client.lock("it", seconds=SECONDS) as lock:
                    await end_lease(client, lock)
                    await trio.sleep_forever()
            with trio.move_on_after(0) as scope:  # an outer cancellation propagates
                async with client.lock("it"):
                    await trio.sleep_forever()
            assert scope.cancelled_caught

    trio.run(main)


def test_losing_a_lock_cancels_its_with_block_under_asyncio() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            with pytest.raises(LeaseLost, match="'it' was lost"):
                async with client.lock("it", seconds=SECONDS) as lock:
                    await end_lease(client, lock)
                    await asyncio.sleep(60)
            await client.read_barrier()  # nothing is cancelled any more
            with pytest.raises(TimeoutError):
                # If this lock leaks, expiry does not hide that.
                async with asyncio.timeout(0.3), client.lock("it", seconds=3600):
                    await asyncio.sleep(60)
            async with client.lock("it", wait=HANG_GUARD_S):
                pass

    asyncio.run(main())


def test_blocking_lock_raises_lease_lost_on_check_and_on_exit() -> None:
    with blocking.open_local(MACHINES, replicas=1) as client:
        lock = client.lock("it", seconds=SECONDS)
        with pytest.raises(LeaseLost, match="'it' was lost"), lock:
            run_sync(end_lease(AsyncAdapter(client), lock))
            wait_until(lambda: not lock.held)
            with pytest.raises(LeaseLost):
                lock.check()
        with client.lock("it", wait=HANG_GUARD_S):
            pass


def test_queue_item_is_redelivered_after_its_consumer_loses_the_lease() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            queue = client.queue("uploads")
            await queue.put("it")
            with pytest.raises(LeaseLost):
                async with queue.take() as taken:
                    await end_lease(client, taken)
                    assert await queue.get() == "it"
            with pytest.raises(TimeoutError):
                await queue.get(wait=0)

    trio.run(main)


def test_registry_entry_is_recreated_after_its_lease_is_revoked() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            cameras = client.registry("cameras")
            async with cameras.entry("10.0.0.7", seconds=SECONDS) as entry:
                seen = cameras.watch()
                assert await anext(seen) == ("10.0.0.7",)
                await end_lease(client, entry)
                assert await anext(seen) == ()
                assert await anext(seen) == ("10.0.0.7",)
                assert entry.held
            assert await anext(seen) == ()

    trio.run(main)


@asynccontextmanager
async def one_node() -> AsyncIterator[Any]:
    cluster = paxos.memory_cluster(1)
    machines = {name: make() for name, make in MACHINES.items()}
    async with paxos.open_node(cluster, 1, machines=machines):
        yield cluster


def test_closing_a_client_revokes_its_leases() -> None:
    async def main() -> None:
        async with one_node() as cluster, paxos.open_client(cluster) as other:
            async with paxos.open_client(cluster) as client:
                lock = client.lock("it", seconds=3600)
                await lock.acquire()
            assert not lock.held
            async with other.lock("it", wait=HANG_GUARD_S):
                pass

    trio.run(main)
