"""Watches at a replica that responds, but is partitioned from its peers. Time is virtual."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
import trio.testing

import paxos
from paxos import service
from paxos.transport import TransportError
from transports.memory import MemoryNetwork


@asynccontextmanager
async def open_partitioned_watcher(isolates_leader, isolates_client=False):
    """Yield a client that reads at a partitioned node, and a client of the majority."""
    cluster, network = service.memory_cluster(3, "n"), MemoryNetwork()
    async with AsyncExitStack() as stack:
        nodes = {
            n: await stack.enter_async_context(
                paxos.open_node(
                    cluster,
                    n,
                    machines={"config": paxos.EdgeConfig},
                    transport_for=lambda _, n=n: network.transport(f"n-{n}"),
                )
            )
            for n in cluster.urls
        }
        await nodes[1].client.config.put("key", "old")
        isolated, *others = sorted(nodes, key=lambda n: nodes[n].is_leader != isolates_leader)
        watcher = await stack.enter_async_context(
            paxos.open_client(
                cluster, near=isolated, transport_for=lambda _: network.transport("watcher")
            )
        )
        await watcher.config.get("key")
        for other in others:
            network.cut(f"n-{isolated}", f"n-{other}")
            if isolates_client:
                network.cut("watcher", f"n-{other}")
        yield watcher, nodes[others[0]].client


def run(test):
    trio.run(test, clock=trio.testing.MockClock(autojump_threshold=0))


async def next_value(client):
    return (await anext(client.config.watch("", after=1))).value


@pytest.mark.parametrize("isolates_leader", [False, True])
def test_watch_leaves_a_replica_that_has_lost_its_peers(isolates_leader):
    async def test():
        async with open_partitioned_watcher(isolates_leader) as (watcher, writer):
            await writer.config.put("key", "new")
            with trio.fail_after(6):
                assert await next_value(watcher) == "new"

    run(test)


def test_client_that_is_partitioned_with_its_replica_keeps_the_connection():
    async def test():
        async with (
            open_partitioned_watcher(False, isolates_client=True) as (watcher, _),
            trio.open_nursery() as nursery,
        ):
            connection = watcher._read_client._connector.connection
            nursery.start_soon(next_value, watcher)
            await trio.sleep(8)
            assert watcher._read_client._connector.connection is connection
            nursery.cancel_scope.cancel()

    run(test)


def test_empty_near_is_rejected_by_name():
    with (
        pytest.raises(TransportError, match="near is empty"),
        paxos.blocking.open_client("tcp://127.0.0.1:1", near=""),
    ):
        pass
