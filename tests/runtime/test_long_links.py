"""How many round trips each bulk transfer takes. Real nodes run on virtual time."""

from __future__ import annotations

import math
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

import paxos
from benchmarks.distance import meter
from paxos import service, typed
from paxos.client.admin.requests import fetch_snapshot, take_snapshot
from paxos.fleet.validating_store import ValidatingStore
from paxos.operations.live import LiveCluster
from paxos.tasks import task
from statemachines.edge_config.client import EdgeConfigClient, Put, put_command
from statemachines.task_log.machine import TaskLog
from tests.waiting import until
from transports.memory import MemoryNetwork

pytestmark = pytest.mark.usefixtures("autojump_clock")

each_distance = pytest.mark.parametrize("round_trip_s", [0.15, 0.6])


class Sites(MemoryNetwork):
    """Node 3 and the client "far" are behind a long link."""

    def __init__(self, nursery, stack, voters, round_trip_s, bytes_per_s):
        super().__init__()
        self.cluster = service.memory_cluster(voters, "n")
        self._nursery, self._stack = nursery, stack
        self._round_trip_s, self._bytes_per_s = round_trip_s, bytes_per_s

    def connect(self, name, dialer, *arguments):
        channel = super().connect(name, dialer, *arguments)
        if name != dialer and {name, dialer} & {"far", "n-3"}:
            for direction in (channel._outgoing, channel._incoming):
                send, receive = trio.open_memory_channel(math.inf)
                self._nursery.start_soon(self._carry, receive, direction.put)
                direction.put = lambda f, s=send: s.send_nowait((trio.current_time(), f))
        return channel

    async def _carry(self, receive, put):
        free_at = 0.0
        async for sent_at, frames in receive:
            for frame in frames:
                free_at = max(free_at, sent_at) + len(frame) / self._bytes_per_s
                await trio.sleep_until(free_at + self._round_trip_s / 2)
                put([frame])

    def at(self, name):
        return lambda _url: self.transport(name)

    async def start(self, n):
        machines = {"config": paxos.EdgeConfig, "tasks": TaskLog, "meter": meter.machine}
        node = paxos.open_node(self.cluster, n, machines=machines, transport_for=self.at(f"n-{n}"))
        return await self._stack.enter_async_context(node)

    async def far_client(self, **options):
        opening = paxos.open_client(self.cluster, transport_for=self.at("far"), **options)
        client = await self._stack.enter_async_context(opening)
        await client.config.put("connected", True)
        return client

    async def round_trips(self, work):
        began = trio.current_time()
        with trio.fail_after(300):
            await work
        return (trio.current_time() - began) / self._round_trip_s


@asynccontextmanager
async def open_sites(round_trip_s, voters=1, bytes_per_s=math.inf):
    """Yield the sites, and a client beside the leader."""
    async with trio.open_nursery() as nursery:
        async with AsyncExitStack() as stack:
            sites = Sites(nursery, stack, voters, round_trip_s, bytes_per_s)
            sites.near = [await sites.start(n) for n in (1, 2)[:voters]]
            yield sites, sites.near[0].client
        nursery.cancel_scope.cancel()


async def fill(client, megabytes):
    for number in range(10 * megabytes):
        await client.submit("config", put_command(f"large/{number}", bytes(100_000)))
    return (await client.submit("config", put_command("last", b""))).slot


async def catch_up(node, slot):
    await until(lambda: node.status()["applied_through"] >= slot)


def entries(count):
    return [Put(f"k/{number:05}", bytes(200)) for number in range(count)]


@each_distance
async def test_backup_grows_with_each_round_trip(round_trip_s):
    async with open_sites(round_trip_s) as (sites, near):
        await fill(near, 10)
        url, far, chunks = sites.cluster.urls[1], sites.at("far"), []
        name = await take_snapshot(url, far, timeout=10)
        assert (
            await sites.round_trips(fetch_snapshot(url, name, chunks.append, far, timeout=10)) < 18
        )
        assert sum(map(len, chunks)) > 10**7


@pytest.mark.slow
@each_distance
async def test_new_node_downloads_a_snapshot_in_few_round_trips(round_trip_s):
    async with open_sites(round_trip_s, 3) as (sites, near):
        slot = await fill(near, 26)
        await trio.sleep(5)
        for n in (1, 2):
            await take_snapshot(sites.cluster.urls[n], sites.at("near"), timeout=10)
        assert await sites.round_trips(catch_up(await sites.start(3), slot)) < 30
        assert sum(node.status()["snapshot_served_bytes"] for node in sites.near) > 2 * 10**7


@pytest.mark.slow
@each_distance
async def test_follower_catches_up_with_a_burst_from_the_log(round_trip_s):
    async with open_sites(round_trip_s, 3) as (sites, near):
        await fill(near, 0)
        follower = await sites.start(3)
        await trio.sleep(5)
        assert await sites.round_trips(catch_up(follower, await fill(near, 30))) < 20
        assert not any(node.status()["snapshot_served_bytes"] for node in sites.near)


@pytest.mark.parametrize(
    ("store_class", "round_trip_s"), [(EdgeConfigClient, 0.6), (ValidatingStore, 0.15)]
)
async def test_import_export_and_watch_move_many_keys_per_round_trip(store_class, round_trip_s):
    async with open_sites(round_trip_s) as (sites, _):
        store = store_class(await sites.far_client())

        async def read_all(items):
            async for item in items:
                if item.key == "k/03899":
                    return
            pytest.fail("the last key is missing")

        assert await sites.round_trips(store.import_entries(entries(3900))) < 8
        assert await sites.round_trips(read_all(store.items("k/"))) < 5
        assert await sites.round_trips(read_all(store.watch("k/", after=1))) < 6


async def test_import_on_a_link_that_carries_one_transaction_per_timeout_succeeds():
    async with open_sites(0.15, bytes_per_s=25_000) as (sites, _):
        store = EdgeConfigClient(await sites.far_client(timeout=2))
        assert (await store.import_entries(entries(1000))).entries == 1000


async def test_typed_submit_many_takes_a_round_trip_per_batch():
    async with open_sites(0.15) as (sites, _):
        client = typed.Client(await sites.far_client(), "meter")
        assert await sites.round_trips(client.submit_many([meter.Record("")] * 1000)) < 7


@task
async def short_task() -> None:
    await trio.sleep(0.03)


@each_distance
async def test_distant_worker_runs_several_short_tasks_per_round_trip(round_trip_s):
    async with open_sites(round_trip_s) as (sites, near):
        handles = await near.tasks.submit_many([short_task.call() for _ in range(100)])
        async with (await sites.far_client()).tasks.worker(short_task):
            assert await sites.round_trips(handles[-1].result()) < 40


async def test_operator_finds_a_cluster_that_is_too_far_for_the_default_status_timeout():
    async with open_sites(1.5) as (sites, near):
        await fill(near, 0)
        cluster = LiveCluster([sites.cluster.urls[1]], "", 30, sites.at("far"))
        assert (await cluster.discover_members()).leader == 1
