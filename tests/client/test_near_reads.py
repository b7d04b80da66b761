"""Reads and error messages at a node whose peers do not respond. Time is virtual."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

import paxos
from paxos import service
from paxos.client.follower_reads import FAILBACK_INTERVAL_S
from paxos.net.urls import format_url_errors
from transports.memory import MemoryNetwork

pytestmark = pytest.mark.usefixtures("autojump_clock")

LOCAL, SESSION, BOUNDED = {"level": "local"}, {"level": "session"}, {"max_age": 600}


class Counter:
    def __init__(self):
        self.count = 0

    def apply(self, command, at):
        self.count += 1
        return b""

    def query(self, query):
        return b"%d" % self.count

    def watch(self, query):
        return None

    def snapshot(self):
        return [self.query(b"")]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))


class Hanging:
    """A transport whose connections to ``paused`` URLs never complete, as with SIGSTOP."""

    def __init__(self, transport, paused):
        self._transport, self._paused = transport, paused
        self.schemes, self.listen = transport.schemes, transport.listen

    async def connect(self, url, doorbell, nursery):
        if url in self._paused:
            await trio.sleep_forever()
        return await self._transport.connect(url, doorbell, nursery)


@asynccontextmanager
async def open_site(is_embedded=False):
    """Yield a follower, and a client that reads at it and has written once."""
    cluster, network, paused = service.memory_cluster(3, "n"), MemoryNetwork(), set()

    def transport_for(host):
        return lambda _: Hanging(network.transport(host), paused)

    async with AsyncExitStack() as stack:
        nodes = {
            n: await stack.enter_async_context(
                paxos.open_node(
                    cluster, n, machines={"m": Counter}, transport_for=transport_for(f"n-{n}")
                )
            )
            for n in cluster.urls
        }
        for node in nodes.values():
            await node.wait_leader()
        await trio.sleep(2)  # a read that is refused at startup would go to another replica
        near, *others = sorted(nodes, key=lambda n: nodes[n].is_leader)
        client = nodes[near].client
        if not is_embedded:
            client = await stack.enter_async_context(
                paxos.open_client(cluster, near=near, transport_for=transport_for("client"))
            )
        await client.submit("m", b"x")
        await client.read("m", b"")

        async def isolate(*, pause=True):
            for other in others:
                network.cut(f"n-{near}", f"n-{other}")
                if pause:
                    network.cut("client", f"n-{other}")
                    paused.add(cluster.urls[other])
            await trio.sleep(2)

        yield SimpleNamespace(client=client, isolate=isolate, node=nodes[near], paused=paused)


async def read_in_vain(client):
    with suppress(paxos.RequestRefused):
        await client.read("m", b"", timeout=10)


@pytest.mark.parametrize("is_embedded", [False, True])
async def test_reads_reach_the_isolated_node_while_a_linearizable_read_is_pending(is_embedded):
    async with open_site(is_embedded) as site, trio.open_nursery() as nursery:
        await site.isolate()
        nursery.start_soon(read_in_vain, site.client)
        for _ in range(12):
            await trio.sleep(1)
            for freshness in LOCAL, SESSION, BOUNDED:
                assert (await site.client.read("m", b"", timeout=0.5, **freshness)).data == b"1"
                (outcome,) = await site.client.read_many("m", [b""], timeout=0.5, **freshness)
                assert outcome.data == b"1"


async def test_read_in_flight_at_a_silent_peer_reaches_the_near_node():
    async with open_site() as site:
        await site.isolate()
        site.client._read_client.move(next(iter(site.paused)))
        assert (await site.client.read("m", b"", timeout=0.5, **LOCAL)).data == b"1"


async def test_session_read_at_a_node_that_is_behind_comes_from_another_without_delay():
    async with open_site() as site:
        await site.isolate(pause=False)
        await site.client.submit("m", b"x")
        await site.client.read("m", b"")
        for freshness in SESSION, BOUNDED:
            assert (await site.client.read("m", b"", timeout=0.5, **freshness)).data == b"2"


async def test_session_read_that_the_near_node_cannot_serve_delays_no_local_read():
    async with open_site() as site:
        await site.isolate()
        site.client.saw(site.client.seen_through + 100)
        outcomes = []
        site.client.read_nowait("m", [b""], lambda _, each: outcomes.append(each), **SESSION)
        for _ in range(3):
            await trio.sleep(3)
            assert (await site.client.read("m", b"", timeout=0.5, **LOCAL)).data == b"1"
        assert not any(isinstance(each, paxos.Done) for each in outcomes)


async def test_copies_end_with_their_reads_and_the_refusal_is_the_near_nodes():
    async with open_site() as site:
        await site.isolate()
        reader = site.client._read_client
        reader.move(next(iter(site.paused)))
        with pytest.raises(paxos.RequestRefused, match="hears no leader") as refusal:
            await site.client.read("m", b"", max_age=0.001, timeout=1)
        assert not isinstance(refusal.value, paxos.NoReplicaReachable)
        with trio.move_on_after(0.5) as scope:
            await site.client.read("m", b"", max_age=0.001)
        assert scope.cancelled_caught
        assert not reader._near_reads.client._waiters
        assert not reader._waiters


async def test_extra_connection_closes_when_reads_return_to_the_near_node():
    async with open_site() as site:
        reader = site.client._read_client
        reader.move(next(url for url in reader.urls if url != site.node.url))
        await site.client.read("m", b"", **LOCAL)
        await trio.sleep(FAILBACK_INTERVAL_S + 1)
        await site.client.read("m", b"", **LOCAL)
        await trio.sleep(1)
        assert reader.connected_to == site.node.url
        assert reader._near_reads.client.connected_to is None


async def test_command_timeout_says_that_the_replica_knew_no_leader():
    async with open_site() as site:
        await site.isolate()
        site.client.move(site.node.url)
        with pytest.raises(paxos.OutcomeUnknown, match=f"{site.node.url} knew no leader"):
            await site.client.submit("m", b"x", timeout=1)


async def test_watch_timeout_says_why_no_event_could_arrive():
    async with open_site() as site:
        with pytest.raises(paxos.RequestRefused, match=r"no event arrived before the deadline$"):
            await site.client.watch_once("m", b"9", timeout=4)
        await site.isolate()
        with pytest.raises(paxos.RequestRefused, match=f"{site.node.url} knew no leader"):
            await site.client.watch_once("m", b"9", timeout=4)
        site.client._read_client.move(next(iter(site.paused)))
        with pytest.raises(paxos.RequestRefused, match="no replica answered"):
            await site.client.watch_once("m", b"9", timeout=1)


def test_connection_error_names_its_address_once():
    errors = {"tcp://127.0.0.1:7001": "127.0.0.1:7001: closed by the other side"}
    assert format_url_errors(errors) == "tcp://127.0.0.1:7001: closed by the other side"
