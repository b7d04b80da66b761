"""The speed samples of real nodes on virtual time, as ``paxos doctor`` judges them."""

from __future__ import annotations

import math

import pytest
import trio

from paxos import codec
from paxos.core.serving.host import CodeHost
from paxos.operations.diagnostics import diagnose
from paxos.operations.slow_nodes import check_slow_nodes
from paxos.operations.status import NodeResponse, cluster_document
from tests.runtime.shaped_cluster import longest_write_pause, open_shaped_cluster


async def problems(client):
    (result,) = check_slow_nodes(list((await client.status()).values()))
    return [each.text for each in result.diagnostics]


class SlowHost(CodeHost):
    """A host on which every slot seems to take half a second."""

    def __init__(self, replica):
        self.seconds = lambda: 0.5 * replica.executor.applied_through


@pytest.mark.slow
async def test_status_shows_a_follower_that_applies_slowly(autojump_clock):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        slow = next(node for node in cluster.nodes.values() if not node.is_leader)
        slow.replica.set_host(SlowHost(slow.replica))
        for _ in range(20):
            await client.config.put("key", 1)
            await trio.sleep(1)
        (text,) = await problems(client)
        assert f"node {slow.id} applies" in text


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.2, 1.2])
async def test_status_shows_a_leader_whose_round_trip_has_risen(autojump_clock, round_trip_s):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        (leader,), started_at = cluster.leaders, trio.current_time()
        cluster.delay_s = lambda *link: (
            (leader in link) * min(round_trip_s / 2, (trio.current_time() - started_at) / 10)
        )
        await longest_write_pause(client, 25)
        (text,) = await problems(client)
        assert f"node {cluster.nodes[leader].id} leads" in text
        cluster.delay_s = lambda *link: 0.0
        await trio.sleep(3)
        assert not await problems(client)


@pytest.mark.slow
@pytest.mark.parametrize("size", [100, 20_000])
async def test_leader_that_fills_equally_slow_links_is_not_named(autojump_clock, size):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        cluster.bytes_per_s = lambda *link: 25_000

        async def write():
            while trio.current_time() < 25:
                await client.config.put("key", "x" * size)

        async with trio.open_nursery() as writers:
            for _ in range(2 + 5_000 // size):
                writers.start_soon(write)
            await trio.sleep_until(24)
            assert not await problems(client)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "bytes_per_s"), [(3_000, 8_000), (100_000, 250_000)])
async def test_status_shows_a_follower_on_a_slow_link(autojump_clock, size, bytes_per_s):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        slow = min(set(cluster.nodes) - set(cluster.leaders))
        cluster.bytes_per_s = lambda *link: bytes_per_s if slow in link else math.inf
        for _ in range(100):
            await client.config.put("key", "x" * size)
            await trio.sleep(0.2)
        (text,) = await problems(client)
        assert f"link to node {cluster.nodes[slow].id} is slow" in text


@pytest.mark.slow
async def test_follower_that_is_too_busy_to_respond_is_not_called_unreachable(autojump_clock):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        slow = next(node for node in cluster.nodes.values() if not node.is_leader)
        for _ in range(50):
            for send in slow.replica.busy_messages():  # as its standby thread would
                slow._connections.send(send.to, [codec.encode(send.message)])
            await trio.sleep(0.2)
        documents = [each for each in (await client.status()).values() if each["node"] != slow.id]
    responses = [NodeResponse(each["url"], each["node"], each, "") for each in documents]
    first, *_ = diagnose(cluster_document("", responses), responses)
    assert first.text == f"voter {slow.id} is running, but too busy to respond"
    (result,) = check_slow_nodes(documents)
    assert f"node {slow.id} is too slow" in result.diagnostics[0].text
