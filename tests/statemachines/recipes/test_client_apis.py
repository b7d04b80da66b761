"""Every recipe with each client API: trio, asyncio and blocking."""

from __future__ import annotations

from typing import Any

import pytest

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import RequestInvalid
from tests.client.flavors import FLAVORS

pytestmark = pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)


def test_lock_context_manager_acquires_and_releases(run: Any) -> None:
    async def scenario(client: Any) -> None:
        lock = client.lock("calibration")
        assert not lock.held
        async with lock:
            assert lock.held
            lock.check()
            with pytest.raises(RuntimeError, match="create a new one"):
                await lock.acquire()
            with pytest.raises(TimeoutError, match="calibration"):
                await client.lock("calibration", wait=0.05).acquire()
            async with client.lock("calibration/roi", wait=0):  # another one
                pass
        assert not lock.held
        with pytest.raises(LeaseLost):
            lock.check()
        first = lock.token
        async with client.lock("calibration", wait=0) as next_one:
            assert next_one.token > first
        assert len(await client.config.list()) == 0

    run(scenario)


def test_explicitly_released_lock_can_be_reacquired(run: Any) -> None:
    async def scenario(client: Any) -> None:
        lock = client.lock("calibration", wait=0)
        await lock.release()  # no error
        tokens = []
        for _ in range(2):
            await lock.acquire()
            tokens.append(lock.token)
            await lock.release()
        assert tokens[0] < tokens[1]

    run(scenario)


def test_exception_in_a_with_block_propagates_and_releases_the_lock(run: Any) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(KeyError):
            async with client.lock("calibration"):
                raise KeyError("mine")
        async with client.lock("calibration", wait=0):
            pass

    run(scenario)


def test_shared_lock_allows_several_readers_and_excludes_writers(run: Any) -> None:
    async def scenario(client: Any) -> None:
        async with client.lock("map", shared=True), client.lock("map", shared=True, wait=0):
            with pytest.raises(TimeoutError):
                await client.lock("map", wait=0).acquire()
        async with client.lock("map", wait=0):
            with pytest.raises(TimeoutError):
                await client.lock("map", shared=True, wait=0).acquire()

    run(scenario)


def test_lock_guard_fences_writes_of_a_former_holder(run: Any) -> None:
    async def scenario(client: Any) -> None:
        async with client.lock("calibration") as lock:
            guard = lock.guard
            done = await client.config.transaction(guard, put={"calibration": 1})
            assert done.succeeded
        done = await client.config.transaction(guard, put={"calibration": 2})
        assert not done.succeeded
        assert (await client.config.get("calibration")).value == 1

    run(scenario)


def test_leased_keys_are_deleted_when_the_lease_ends(run: Any) -> None:
    async def scenario(client: Any) -> None:
        config = client.config
        async with client.lease(5) as lease:
            await config.put("workers/7", "here", lease=lease)
            await config.transaction({}, put={"workers/8": "here"}, lease=lease)
            await config.put("workers/9", "for ever")
            assert len(await config.list("workers/")) == 3
        assert [entry.key for entry in await config.list("workers/")] == ["workers/9"]
        with pytest.raises(LeaseLost):
            await config.put("workers/7", "late", lease=lease)

    run(scenario)


def test_semaphore_enforces_its_permit_count(run: Any) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(ValueError, match="at least one place"):
            client.semaphore("gpu", 0)
        async with client.semaphore("gpu", 2, wait=0) as first:
            async with client.semaphore("gpu", 2, wait=0) as second:
                assert second.token > first.token
                with pytest.raises(TimeoutError):
                    await client.semaphore("gpu", 2, wait=0).acquire()
            async with client.semaphore("gpu", 2, wait=0):
                pass

    run(scenario)


def test_election_leader_is_visible_to_observers(run: Any) -> None:
    async def scenario(client: Any) -> None:
        office = client.elected("scheduler")
        assert await office.leader() is None
        async with client.elected("scheduler", {"host": "edge-1"}) as term:
            assert term.held
            assert await office.leader() == {"host": "edge-1"}
            async for leader in office.leaders():
                assert leader == {"host": "edge-1"}
                break
            with pytest.raises(TimeoutError):
                await client.elected("scheduler", "edge-2", wait=0).acquire()
        assert await office.leader() is None

    run(scenario)


def test_barrier_waits_for_its_party_size_and_rejects_invalid_sizes(run: Any) -> None:
    async def scenario(client: Any) -> None:
        await client.barrier("start", 1)
        with pytest.raises(TimeoutError):
            await client.barrier("start", 2, wait=0.05)
        for size in (0, 129):
            with pytest.raises(RequestInvalid):
                await client.barrier("start", size)

    run(scenario)


def test_named_barrier_waits_for_the_given_number_of_callers(run: Any) -> None:
    async def scenario(client: Any) -> None:
        assert await client.barrier("start", 1, seconds=5) is None
        with pytest.raises(TimeoutError, match="start"):
            await client.barrier(name="start", count=2, wait=0.05)
        with pytest.raises(RequestInvalid):
            await client.barrier("start", 129)

    run(scenario)


def test_queue_delivers_each_value_once_in_order(run: Any) -> None:
    async def scenario(client: Any) -> None:
        queue = client.queue("uploads")
        with pytest.raises(TimeoutError):
            await queue.get(wait=0)
        for value in (1, "two", b"\x03", None):
            await queue.put(value)
        assert [await queue.get() for _ in range(4)] == [1, "two", b"\x03", None]
        with pytest.raises(TimeoutError):
            await queue.get(wait=0.05)

    run(scenario)


def test_queue_item_is_redelivered_first_if_its_consumer_raises(run: Any) -> None:
    async def scenario(client: Any) -> None:
        queue = client.queue("uploads")
        for value in (1, 2, 3):
            await queue.put(value)
        with pytest.raises(KeyError):
            async with queue.take() as taken:
                assert taken.value == 1
                async with queue.take(wait=0) as another:
                    assert another.value == 2
                raise KeyError("mine")
        assert [await queue.get(), await queue.get()] == [1, 3]

    run(scenario)


def test_registry_lists_its_live_entries(run: Any) -> None:
    async def scenario(client: Any) -> None:
        cameras = client.registry("cameras")
        assert list(await cameras.list()) == []
        async with cameras.entry("10.0.0.7"), cameras.entry("10.0.0.8"):
            assert list(await cameras.list()) == ["10.0.0.7", "10.0.0.8"]
            async for there in cameras.watch():
                assert there == ("10.0.0.7", "10.0.0.8")
                break
        assert list(await cameras.list()) == []

    run(scenario)


def test_acquire_fails_if_the_lease_is_too_short(run: Any) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(LeaseLost, match="increase `seconds`"):
            await client.lock("map", seconds=1e-6).acquire()
        with pytest.raises(TimeoutError):
            await client.lock("map", seconds=1e-6, wait=0).acquire()
        async with client.lock("map"):
            pass

    run(scenario)
