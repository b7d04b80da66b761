"""The ``wait`` argument is one deadline for the whole call. These tests run on virtual time."""

from __future__ import annotations

import copy
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import paxos
from paxos.client import leases
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.recipes.barrier import wait_at_barrier
from tests.client.flavors import FLAVORS, MACHINES
from tests.statemachines.recipes.waiters import keys, until_waiting
from tests.statemachines.task_log.fake_replica import pass_time

CALLS = {
    "lock": lambda client, wait: client.lock("it", wait=wait).acquire(),
    "election": lambda client, wait: client.elected("it", wait=wait).acquire(),
    "semaphore": lambda client, wait: client.semaphore("it", 1, wait=wait).acquire(),
    "barrier": lambda client, wait: client.barrier("it", 2, wait=wait),
    "take": lambda client, wait: client.queue("it").take(wait=wait).acquire(),
    "get": lambda client, wait: client.queue("it").get(wait=wait),
}


@pytest.fixture
def simulate(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Run a scenario with a client, and a function that starts the cluster's only node."""
    monkeypatch.setattr(leases, "read_elapsed_s", trio.current_time)

    async def main(scenario: Any) -> None:
        cluster = paxos.memory_cluster(1)

        async def serve(task_status: Any) -> None:
            machines = {name: make() for name, make in MACHINES.items()}
            with trio.CancelScope() as scope:
                async with paxos.open_node(cluster, 1, machines=machines):
                    task_status.started(scope)
                    await trio.sleep_forever()

        async with trio.open_nursery() as nodes:
            async with paxos.open_client(cluster) as client:
                await scenario(client, lambda: nodes.start(serve))
            nodes.cancel_scope.cancel()

    return lambda scenario: trio.run(main, scenario, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize("wait", [0, 3, 25])
@pytest.mark.parametrize("call", CALLS)
def test_call_to_an_unreachable_cluster_times_out_at_its_deadline(
    simulate: Any, call: str, wait: int
) -> None:
    async def scenario(client: Any, _start: Any) -> None:
        began = trio.current_time()
        with pytest.raises(TimeoutError, match="'it'") as raised:
            await CALLS[call](client, wait)
        assert trio.current_time() - began == pytest.approx(max(wait, 2), abs=0.1)
        assert isinstance(raised.value, paxos.NoReplicaReachable)
        assert str(copy.copy(raised.value)) == str(raised.value)

    simulate(scenario)


@pytest.mark.parametrize("call", CALLS)
def test_waiting_call_times_out_at_its_deadline_during_an_outage(simulate: Any, call: str) -> None:
    async def scenario(client: Any, start: Any) -> None:
        node = await start()
        if call in {"lock", "election", "semaphore"}:
            await CALLS[call](client, None)
        began = trio.current_time()
        node.deadline = began + 1
        with pytest.raises(TimeoutError):
            await CALLS[call](client, 3)
        assert 3 <= trio.current_time() - began < 4.1

    simulate(scenario)


@pytest.mark.parametrize("call", CALLS)
def test_call_survives_an_outage_shorter_than_its_timeout(simulate: Any, call: str) -> None:
    async def scenario(client: Any, start: Any) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(CALLS[call], client, 60)
            await pass_time(25)
            await start()
            await client.queue("it").put("item")
            if call == "barrier":
                await client.barrier("it", 2)

    simulate(scenario)


@pytest.mark.parametrize("way", FLAVORS)
def test_wait_deadline_works_with_every_client_api(way: str) -> None:
    async def scenario(client: Any) -> None:
        await client.queue("it").put("item")
        assert await client.queue("it").get(wait=30) == "item"
        with pytest.raises(TimeoutError, match="waiting for an item of the queue 'it'"):
            await client.queue("it").get(wait=0)

    FLAVORS[way](scenario)


@pytest.mark.parametrize(("callers", "available"), [(4, 20), (30, 30), (12, 5)])
@pytest.mark.parametrize("recipe", ["queue", "semaphore"])
def test_concurrent_nonblocking_calls_fail_only_if_nothing_is_available(
    simulate: Any, recipe: str, callers: int, available: int
) -> None:
    async def scenario(client: Any, start: Any) -> None:
        await start()
        got, failed = [], []
        for number in range(available):
            await client.queue("it").put(number)

        async def ask() -> None:
            try:
                if recipe == "queue":
                    got.append(await client.queue("it").get(wait=0))
                else:
                    await client.semaphore("it", available, wait=0).acquire()
                    got.append(len(got))
            except TimeoutError as error:
                failed.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(callers):
                nursery.start_soon(ask)
        assert sorted(got) == list(range(min(callers, available)))
        assert len(failed) == callers - len(got)

    simulate(scenario)


@pytest.mark.parametrize("wait", [0, 3])
def test_stalled_waiter_does_not_block_available_items_or_permits(simulate: Any, wait: int) -> None:
    async def scenario(client: Any, start: Any) -> None:
        await start()
        async with client.lease() as lease:
            for recipe in ("queue", "semaphore"):
                await client.config.put(f"{recipe}/it/@/waiting/{lease.lease}", b"", lease=lease)
            await client.queue("it").put("item")
            assert await client.queue("it").get(wait=wait) == "item"
            async with client.semaphore("it", 2, wait=wait):
                with pytest.raises(TimeoutError):  # the last permit is the earlier waiter's
                    await client.semaphore("it", 2, wait=wait).acquire()

    simulate(scenario)


def test_system_suspend_cancels_a_lock_holder_even_after_an_idle_period(
    simulate: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "is_real_time", lambda _: True)  # only real time has suspends

    async def scenario(client: Any, start: Any) -> None:
        await start()
        for slept in (100, 200):
            with trio.fail_after(1.5), pytest.raises(paxos.LeaseLost):
                async with client.lock("it", seconds=60):
                    await pass_time(0.1)
                    monkeypatch.setattr(
                        leases, "read_elapsed_s", lambda slept=slept: trio.current_time() + slept
                    )
                    await trio.sleep_forever()
            await pass_time(3)

    simulate(scenario)


class Paused:
    """A client that stalls in its first watch until ``resumed`` is set."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self.stalled, self.resumed = trio.Event(), trio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def watch_once(self, *arguments: Any, **named: Any) -> Any:
        self.stalled.set()
        await self.resumed.wait()
        return await self._client.watch_once(*arguments, **named)


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("counted", [False, True])
def test_barrier_caller_that_was_paused_past_its_lease_is_counted_once(
    simulate: Any, counted: bool, compacted: bool
) -> None:
    async def scenario(client: Any, start: Any) -> None:
        await start()
        paused, store = Paused(client), EdgeConfigClient(client)

        async def arrive() -> None:
            if compacted:
                with pytest.raises(paxos.LeaseLost):
                    await wait_at_barrier(paused, "it", 2, seconds=10, wait=30)
            else:
                await wait_at_barrier(paused, "it", 2, seconds=10, wait=30)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(arrive)
            await paused.stalled.wait()
            if counted:
                await client.barrier("it", 2)
            revision = (await store.end(1)).revision
            if compacted:
                await store.compact(revision)
            paused.resumed.set()
            if not counted and not compacted:
                await until_waiting(client, "meeting/", 1)
                await client.barrier("it", 2)
        assert await keys(client, "") == []

    simulate(scenario)


def test_barrier_wait_succeeds_if_the_group_completes_before_it_times_out(simulate: Any) -> None:
    class Late(Paused):
        async def watch_once(self, *_arguments: Any, timeout: float) -> Any:  # noqa: ASYNC109
            await self._client.barrier("it", 2)
            await pass_time(timeout)
            raise paxos.RequestRefused("no answer before the deadline")

    async def scenario(client: Any, start: Any) -> None:
        await start()
        await wait_at_barrier(Late(client), "it", 2, seconds=10, wait=3)
        assert await keys(client, "") == []

    simulate(scenario)
