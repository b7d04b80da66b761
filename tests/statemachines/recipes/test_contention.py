"""Recipes under contention: mutual exclusion, fairness and cost."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

import pytest
import trio

import paxos
from statemachines.recipes.barrier import Barrier, wait_at_barrier
from statemachines.recipes.lock import Lock
from statemachines.recipes.semaphore import Semaphore
from tests.client.flavors import MACHINES
from tests.statemachines.recipes.waiters import keys, until_waiting
from tests.waiting import HANG_GUARD_S, until


class CountingClient:
    """A client that counts watches and bytes read, and can lose one response."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self.watches = 0
        self.bytes_read = 0
        self.unheard = 0
        """The number of commands until a response is lost, or 0 for never."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def watch_once(self, *arguments: Any, **named: Any) -> Any:
        self.watches += 1
        return await self._client.watch_once(*arguments, **named)

    async def query(self, *arguments: Any) -> Any:
        answer = await self._client.query(*arguments)
        self.bytes_read += len(answer[1])
        return answer

    async def execute(self, machine: str, command: bytes) -> Any:
        answer = await self._client.execute(machine, command)
        self.unheard -= 1
        if self.unheard == 0:
            raise paxos.OutcomeUnknown("no answer in time")
        return answer


def run(scenario: Any) -> None:
    async def main() -> None:
        with trio.fail_after(60):
            async with paxos.open_local(MACHINES, replicas=1) as client:
                await scenario(client)

    trio.run(main)


def test_lock_is_fifo_and_wakes_only_the_next_waiter() -> None:
    async def scenario(client: Any) -> None:
        watched = CountingClient(client)
        served: list[tuple[int, int]] = []
        inside = 0

        async def contend(number: int) -> None:
            nonlocal inside
            async with Lock(watched, "it") as lock:
                inside += 1
                assert inside == 1
                served.append((number, lock.token))
                await trio.lowlevel.checkpoint()
                inside -= 1

        async with trio.open_nursery() as nursery, client.lock("it"):
            for number in range(20):
                nursery.start_soon(contend, number)
                await until_waiting(client, "lock/it/", number + 2)
        assert [number for number, _ in served] == list(range(20))
        assert served == sorted(served, key=lambda each: each[1])
        assert watched.watches == 20  # each watches only its predecessor

    run(scenario)


RECIPES = {
    "lock": lambda client, _number: Lock(client, "it"),
    "shared lock": lambda client, number: Lock(client, "it", shared=number % 4 > 0),
    "semaphore": lambda client, _number: Semaphore(client, "it", 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES)
def test_bytes_read_scale_linearly_with_the_number_of_waiters(recipe: str) -> None:
    read = []

    async def scenario(client: Any) -> None:
        watched = CountingClient(client)

        async def contend(number: int) -> None:
            async with RECIPES[recipe](watched, number):
                pass

        for waiters in (8, 80):
            watched.bytes_read = 0
            async with trio.open_nursery() as nursery, RECIPES[recipe](client, 0):
                for number in range(waiters):
                    nursery.start_soon(contend, number)
                await until_waiting(client, "", waiters + 1)
            read.append(watched.bytes_read)

    run(scenario)
    assert 0 < read[1] <= 15 * read[0]


@pytest.mark.parametrize("recipe", RECIPES)
def test_waiters_are_served_in_turn(recipe: str) -> None:
    async def scenario(client: Any) -> None:
        served: list[int] = []
        inside: set[int] = set()

        def is_shared(number: int) -> bool:
            return recipe == "shared lock" and number % 4 > 0

        async def contend(number: int) -> None:
            async with RECIPES[recipe](client, number):
                inside.add(number)
                served.append(number)
                await client.read_barrier()
                assert inside == {number} or all(map(is_shared, inside))
                inside.remove(number)

        async with trio.open_nursery() as nursery, RECIPES[recipe](client, 0):
            for number in range(16):
                nursery.start_soon(contend, number)
                await until_waiting(client, "", number + 2)
        turns = [(n // 4, 1) if is_shared(n) else (n // 4, n % 4) for n in served]
        assert (len(turns), turns) == (16, sorted(turns))

    run(scenario)


def test_canceled_waiter_leaves_no_key_and_does_not_block_the_next() -> None:
    async def scenario(client: Any) -> None:
        got = trio.Event()

        async def want(scope: trio.CancelScope) -> None:
            with scope:
                async with client.lock("it"):
                    got.set()

        async def has_left() -> bool:
            return len(await keys(client, "lock/it/")) <= 2

        async with trio.open_nursery() as nursery:
            async with client.lock("it"):
                impatient = trio.CancelScope()
                nursery.start_soon(want, impatient)
                await until_waiting(client, "lock/it/", 2)
                nursery.start_soon(want, trio.CancelScope())
                await until_waiting(client, "lock/it/", 3)
                impatient.cancel()
                await until(has_left)
                assert not got.is_set()
            await got.wait()
        assert await keys(client, "") == []

    run(scenario)


@pytest.mark.parametrize("unheard", [1, 2, 3])
def test_lock_is_free_after_a_request_with_unknown_outcome(unheard: int) -> None:
    async def scenario(client: Any) -> None:
        watched = CountingClient(client)
        watched.unheard = unheard  # the lease, the key, or the end of the lease
        lock = Lock(watched, "it", seconds=3600)  # if it leaks, expiry does not hide that
        if unheard < 3:
            with pytest.raises(paxos.OutcomeUnknown):
                await lock.acquire()
        else:
            async with lock:
                pass
        async with client.lock("it", wait=HANG_GUARD_S):
            pass

    run(scenario)


def test_readers_and_writers_acquire_the_lock_in_fifo_order() -> None:
    async def scenario(client: Any) -> None:
        order: list[str] = []
        readers = 0
        both = trio.Event()

        async def contend(name: str) -> None:
            nonlocal readers
            async with client.lock("map", shared=name.startswith("read")):
                order.append(name)
                if name in {"read 1", "read 2"}:
                    readers += 1
                    if readers == 2:
                        both.set()
                    await both.wait()  # at the same time

        async with trio.open_nursery() as nursery, client.lock("map"):
            for number, name in enumerate(["read 1", "read 2", "write 3", "read 4"], 2):
                nursery.start_soon(contend, name)
                await until_waiting(client, "lock/map/", number)
        assert sorted(order[:2]) == ["read 1", "read 2"]
        assert order[2:] == ["write 3", "read 4"]

    run(scenario)


def test_semaphore_admits_no_more_holders_than_its_permits() -> None:
    async def scenario(client: Any) -> None:
        inside = most = done = 0
        full = trio.Event()

        async def contend() -> None:
            nonlocal inside, most, done
            async with client.semaphore("gpu", 3):
                inside += 1
                most = max(most, inside)
                if inside == 3:
                    full.set()
                await full.wait()
                await client.read_barrier()
                inside -= 1
                done += 1

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(contend)
        assert (most, done) == (3, 20)
        assert await keys(client, "") == []

    run(scenario)


def test_barrier_releases_callers_only_in_full_groups() -> None:
    async def scenario(client: Any) -> None:
        gone = 0

        async def come() -> None:
            nonlocal gone
            await client.barrier("start", 4)
            gone += 1

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(come)
            await until_waiting(client, "meeting/", 3)
            with trio.move_on_after(0.1):
                await trio.sleep_forever()
            assert gone == 0
            for _ in range(13):
                nursery.start_soon(come)
        assert gone == 16
        assert await keys(client, "") == []

    run(scenario)


def barrier_bytes_read(callers: int, size: int) -> int:
    read = []

    async def scenario(client: Any) -> None:
        watched = CountingClient(client)
        async with trio.open_nursery() as nursery:
            for _ in range(callers):
                nursery.start_soon(
                    partial(wait_at_barrier, watched, "it", size, seconds=60, wait=None)
                )
        read.append(watched.bytes_read)

    run(scenario)
    return read[0]


def test_barrier_bytes_read_scale_linearly_with_the_number_of_callers() -> None:
    assert barrier_bytes_read(120, 120) <= 15 * barrier_bytes_read(12, 12)


@pytest.mark.slow
def test_barrier_reads_per_caller_stay_bounded_during_a_burst() -> None:
    # The number of lost races depends on trio's random scheduling: a caller reads 3 to 6 kB on
    # average. If all callers compete for the first group, each reads about 350 kB.
    assert barrier_bytes_read(300, 3) <= 300 * 15_000


def test_barrier_releases_only_whole_groups() -> None:
    async def scenario(client: Any) -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(Barrier(client, "it", 4, seconds=60)._arrive_and_wait)
        released: Counter[int] = Counter()
        async for change in client.config.watch("meeting/", after=0):
            if change.value == b"met":
                released[change.revision] += 1
            if released.total() == 40:
                break
        assert list(released.values()) == [4] * 10

    run(scenario)


def test_barrier_does_not_count_a_caller_that_timed_out() -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(TimeoutError):
            await client.barrier("start", 2, wait=0.05)
        with pytest.raises(TimeoutError):
            await client.barrier("start", 2, wait=0.05)

    run(scenario)


def test_many_consumers_get_each_item_once() -> None:
    async def scenario(client: Any) -> None:
        queue = client.queue("uploads")
        got: Counter[int] = Counter()

        async def consume() -> None:
            for _ in range(5):
                got[await queue.get()] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(consume)
            for number in range(40):
                nursery.start_soon(queue.put, number)
        assert got == Counter(range(40))
        assert await keys(client, "") == ["queue/uploads/@/tail"]

    run(scenario)
