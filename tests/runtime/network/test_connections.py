"""A node's connections: admission, send buffer limits, timeouts and reconnection.

They run on an in-memory network and virtual time, so long timeouts and backoff take no time.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from paxos.net import handshake
from paxos.net.handshake import Hello, Rejected, Welcome
from paxos.net.poller import Poller
from paxos.runtime.network import admission, connections
from paxos.runtime.network.connections import (
    ClientDown,
    ClientUp,
    Member,
    PeerConnection,
    PeerDown,
    PeerUp,
    ReceivedFrames,
)
from paxos.runtime.options import NodeOptions
from paxos.transport import Channel
from tests.runtime.network.connection_harness import (
    CLIENT,
    CLUSTER,
    ELECTION_TIMEOUT_S,
    HELLO,
    MEMBERS,
    V1,
    V2,
    V3,
    Network,
    elapse,
    exchange_heartbeats,
    run_on_network,
)
from tests.waiting import until
from transports.memory import MemoryNetwork, MemoryTransport

# --- peers ----------------------------------------------------------------------------------------


def test_three_nodes_open_one_connection_per_pair() -> None:
    async def test(world: Network) -> None:
        three = await world.node(3)
        one = await world.node(1)
        two = await world.node(2)
        await one.until_event(PeerUp(V2), PeerUp(V3))
        await two.until_event(PeerUp(V1), PeerUp(V3))
        await three.until_event(PeerUp(V1), PeerUp(V2))
        for node in (one, two, three):
            assert len(node.events) == 2
            assert all(peer.connected and peer.error == "" for peer in node.links.status().peers)
        assert one.link(3).remote == "memory://n3"

    run_on_network(test)


def test_peer_frames_are_tagged_with_their_sender() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2)
        await one.until_event(PeerUp(V2))
        await two.until_event(PeerUp(V1))
        assert one.links.send(2, [b"a", b"b"])
        assert two.links.send(1, [b"c"])
        await until(lambda: len(two.frames) == 2)
        await until(lambda: one.frames)
        assert two.frames == [(V1, b"a"), (V1, b"b")]
        assert one.frames == [(V2, b"c")]

    run_on_network(test)


def test_frames_to_a_peer_that_is_not_connected_are_dropped_and_counted() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        assert not one.links.send(2, [b"a", b"b"])
        assert not one.links.send(2, [b"c"])
        assert one.link(2) == PeerConnection(2, False, "", 0, 2, "")

    run_on_network(test)


def test_full_send_buffer_drops_sends_atomically() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, options=NodeOptions(peer_unsent_bytes_max=1_000_000))
        deaf = await world.stranger()
        deaf.say(HELLO)
        await deaf.welcome()
        await one.until_event(PeerUp(V3))
        sent = 0
        while one.links.send(3, [b"%d" % sent, bytes(4000)]):  # too small for fragments
            sent += 1
            assert sent < 2500
        assert one.link(3).sends_dropped == 1
        assert 1_000_000 < one.link(3).unsent_bytes <= 1_000_000 + 4012
        frames = await deaf.take(2 * sent)
        assert frames[0::2] == [b"%d" % number for number in range(sent)]
        assert one.links.send(3, [b"room again"])
        assert await deaf.hear() == b"room again"

    run_on_network(test)


def test_peer_that_stays_unreachable_is_reported_once(monkeypatch) -> None:
    monkeypatch.setattr(connections, "OUTAGE_REPORT_S", 10)

    async def test(world: Network) -> None:
        await world.node(2)
        for seconds, count in [(9, 0), (30, 1)]:
            await elapse(seconds)
            assert [each.get("code") for each in logs].count("peer_still_unreachable") == count

    with capture_logs() as logs:
        run_on_network(test)


def test_peers_reconnect_promptly_after_a_partition_heals() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2)
        await one.until_event(PeerUp(V2))
        world.network.cut("n1", "n2")
        await until(lambda: one.events == [PeerUp(V2), PeerDown(V2)])
        await until(lambda: "the link is cut" in two.link(1).error)
        world.network.heal("n1", "n2")
        start = trio.current_time()
        await until(lambda: len(one.events) == 3)
        assert trio.current_time() - start < connections.BACKOFF_MAX_S
        assert one.events[2] == PeerUp(V2)
        await until(lambda: two.link(1).error == "")

    run_on_network(test)


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The times of all connection attempts."""
    times: list[float] = []
    connect = MemoryNetwork.connect

    def counted(self: MemoryNetwork, *arguments: object) -> object:
        times.append(trio.current_time())
        return connect(self, *arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(MemoryNetwork, "connect", counted)
    return times


def test_reconnect_uses_capped_backoff_with_jitter(attempts: list[float]) -> None:
    async def test(world: Network) -> None:
        await world.node(2)
        await elapse(30)
        pauses = [after - before for before, after in itertools.pairwise(attempts)]
        assert pauses[0] <= connections.BACKOFF_INITIAL_S
        assert max(pauses) <= connections.BACKOFF_MAX_S
        assert all(pause >= connections.BACKOFF_MAX_S / 2 for pause in pauses[6:])
        assert len({round(pause, 6) for pause in pauses}) == len(pauses), "no jitter"

    run_on_network(test)


def test_restarted_peer_reconnects() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2, boot=1)
        await one.until_event(PeerUp(V2))
        two.stop()
        await one.until_event(PeerDown(V2))
        await world.node(2, boot=2)
        await until(lambda: one.events == [PeerUp(V2), PeerDown(V2), PeerUp(V2)])

    run_on_network(test)


def test_idle_peer_connection_times_out() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        silent = await world.stranger()
        silent.say(HELLO)
        await one.until_event(PeerUp(V3))
        start = trio.current_time()
        await one.until_event(PeerDown(V3))
        waited = trio.current_time() - start
        assert waited == pytest.approx(
            connections.IDLE_TIMEOUT_FACTOR * ELECTION_TIMEOUT_S,
            abs=2 * connections.CHECK_INTERVAL_S,
        )
        await silent.end()

    run_on_network(test)


def test_local_pause_does_not_time_out_peers() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        peer = await world.stranger()
        peer.say(HELLO)
        await one.until_event(PeerUp(V3))
        clock = trio.lowlevel.current_clock()
        assert isinstance(clock, MockClock)
        for _ in range(10):
            clock.jump(60)
            peer.say(b"said while the node was held up")
            await elapse(1)
        assert one.events == [PeerUp(V3)]
        assert len(one.frames) == 10

    run_on_network(test)


def test_successful_connection_resets_the_backoff() -> None:
    async def test(world: Network) -> None:
        two = await world.node(2)
        await elapse(30)
        one = await world.node(1)
        await one.until_event(PeerUp(V2))
        await two.until_event(PeerUp(V1))
        start = trio.current_time()
        world.network.cut("n1", "n2")
        world.network.heal("n1", "n2")
        await until(lambda: one.events == [PeerUp(V2), PeerDown(V2), PeerUp(V2)])
        assert trio.current_time() - start < 2 * connections.BACKOFF_INITIAL_S

    run_on_network(test)


def test_node_that_stops_closes_every_channel() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        greeting, client = await world.stranger(), await world.stranger()
        client.say(CLIENT)
        await client.welcome()
        one.stop()
        await greeting.end()
        await client.end()

    run_on_network(test)


# --- two processes with one id --------------------------------------------------------------------


def test_duplicate_node_id_is_rejected_with_both_addresses() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        first = await world.stranger(name="first")
        first.say(HELLO)
        await first.welcome()
        second = await world.stranger(name="second")
        second.say(replace(HELLO, boot=8))
        reason = await second.refusal()
        for part in ("two processes claim node 3", "memory://first", "memory://second", "stop one"):
            assert part in reason
        first.say(b"still believed")
        await until(lambda: one.frames == [(V3, b"still believed")])
        assert one.events == [PeerUp(V3)]

    run_on_network(test)


def test_duplicate_node_connects_only_after_the_original_stops() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        first = await world.node(2, boot=1)
        await one.until_event(PeerUp(V2))
        await first.until_event(PeerUp(V1))
        world.start(exchange_heartbeats, one, first)
        twin = await world.node(2, boot=2, url="memory://twin")
        await until(lambda: "two processes claim node 2" in twin.link(1).error)
        await elapse(20)
        assert one.events == [PeerUp(V2)]
        first.stop()
        await twin.until_event(PeerUp(V1))

    run_on_network(test)


def test_new_process_replaces_an_unresponsive_one_with_the_same_id() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        first = await world.stranger()
        first.say(HELLO)
        await first.welcome()
        second = await world.stranger()
        await elapse(ELECTION_TIMEOUT_S + 0.1)
        second.say(replace(HELLO, boot=8))
        await second.welcome()
        await first.end()
        await until(lambda: one.events == [PeerUp(V3), PeerDown(V3), PeerUp(V3)])

    run_on_network(test)


def test_newer_connection_of_the_same_process_replaces_the_older() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        older, newer = await world.stranger(), await world.stranger()
        older.say(HELLO)
        await older.welcome()
        newer.say(HELLO, b"through the newer")
        await newer.welcome()
        await older.end()
        await until(lambda: one.frames == [(V3, b"through the newer")])
        assert one.events == [PeerUp(V3), PeerDown(V3), PeerUp(V3)]

    run_on_network(test)


# --- invalid handshakes and frames --------------------------------------------------------------


@pytest.mark.parametrize(
    ("hello", "says"),
    [
        (replace(HELLO, cluster="ff" * 16), "belongs to cluster"),
        (replace(HELLO, expected=2), "this is node 1, not node 2"),
        (replace(HELLO, node=9), "node 9 is not another member"),
        (replace(HELLO, incarnation=9), "node 3 has incarnation"),
        (b"junk", "too short for a handshake"),
        (b"mpaxos\x00\x03\x01\x90", "protocol version 2, the other side 3"),
    ],
)
def test_invalid_hello_is_rejected_without_affecting_other_connections(
    hello: Hello | bytes, says: str
) -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        peer, stranger = await world.stranger(), await world.stranger()
        peer.say(HELLO)
        await peer.welcome()
        stranger.say(hello, b"and more")
        assert says in await stranger.refusal()
        peer.say(b"unharmed")
        await until(lambda: one.frames == [(V3, b"unharmed")])
        assert one.links.status().bad_frames == isinstance(hello, bytes)

    run_on_network(test)


def test_connection_without_a_handshake_times_out() -> None:
    async def test(world: Network) -> None:
        await world.node(1)
        mute = await world.stranger()
        start = trio.current_time()
        await mute.end()
        assert trio.current_time() - start == pytest.approx(
            connections.HANDSHAKE_TIMEOUT_S, abs=2 * connections.CHECK_INTERVAL_S
        )

    run_on_network(test)


def test_connections_without_a_handshake_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "PENDING_HANDSHAKES_MAX", 3)

    async def test(world: Network) -> None:
        await world.node(1)
        mute = [await world.stranger() for _ in range(4)]
        assert [each.channel.closed for each in mute] == [True, False, False, False]
        mute[1].say(CLIENT)
        await mute[1].welcome()
        assert not (await world.stranger()).channel.closed

    run_on_network(test)


def test_frame_over_the_limit_closes_its_channel_and_is_counted() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        bad, good = await world.stranger(), await world.stranger()
        for each in (bad, good):
            each.say(CLIENT)
            await each.welcome()
        bad.channel._frame_bytes_max = math.inf  # type: ignore[attr-defined]
        bad.say(bytes(9 * 1024 * 1024))
        await one.until_event(ClientDown(1))
        good.say(b"unharmed")
        await until(lambda: one.frames == [(2, b"unharmed")])
        assert one.links.status().bad_frames == 1

    run_on_network(test)


def test_channel_rejected_by_the_codec_is_closed_and_counted() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        client = await world.stranger()
        client.say(CLIENT)
        await client.welcome()
        (channel,) = one.links._connections
        one.links.reject(channel, "no message")
        one.links.reject(channel, "no message")
        await client.end()
        await one.until_event(ClientDown(1))
        assert one.links.status().bad_frames == 1
        assert one.links.receive([channel]) == [ReceivedFrames(channel, None, [])]

    run_on_network(test)


# --- dialing ------------------------------------------------------------------------------------


def test_dialer_reports_a_url_that_reaches_the_wrong_node() -> None:
    async def test(world: Network) -> None:
        world.members[2] = Member("memory://n1", 102)
        one = await world.node(1)
        three = await world.node(3)
        await until(lambda: "this is node 1, not node 2" in three.link(2).error)
        assert not three.link(2).connected
        await one.until_event(PeerUp(V3))

    run_on_network(test)


def test_rejection_causes_a_longer_backoff_than_an_unreachable_peer(
    attempts: list[float],
) -> None:
    async def test(world: Network) -> None:
        bell = Poller()

        def refuse(channel: Channel) -> None:
            channel.send_nowait([handshake.encode(Rejected("not you"))])

        async with world.network.transport("n1").listen("memory://n1", bell, refuse):
            two = await world.node(2)
            await elapse(30)
            two.stop()
        bell.close()
        pauses = [after - before for before, after in itertools.pairwise(attempts)]
        assert all(pause >= connections.REFUSED_BACKOFF_MAX_S / 2 for pause in pauses[6:])
        assert len(pauses) > 20

    run_on_network(test)


@pytest.mark.parametrize(
    ("answer", "says"),
    [
        (handshake.encode(Welcome(CLUSTER, 1, 999, 5)), "node 1 has incarnation 65"),
        (handshake.encode(Welcome("ff" * 16, 1, 101, 5)), "reached a node of cluster ffff"),
        (handshake.encode(Welcome(CLUSTER, 2, 102, 5)), "reached node 2, not node 1"),
        (handshake.encode(HELLO), "must be Welcome or Rejected"),
        (b"HTTP/1.1 400 Bad Request", "is the other side a paxos node?"),
    ],
)
def test_handshake_response_from_the_wrong_node_is_rejected(answer: bytes, says: str) -> None:
    async def test(world: Network) -> None:
        bell = Poller()

        def accept(channel: Channel) -> None:
            channel.send_nowait([answer, b"a message"])

        transport = world.network.transport("n1")
        async with transport.listen("memory://n1", bell, accept):
            two = await world.node(2)
            await until(lambda: says in two.link(1).error)
            assert two.events == []
            assert two.frames == []
            two.stop()
        bell.close()

    run_on_network(test)


def test_frames_received_before_connect_returns_are_delivered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    connect = MemoryTransport.connect

    async def slow(
        self: MemoryTransport, url: str, doorbell: Poller, nursery: trio.Nursery
    ) -> Channel:
        channel = await connect(self, url, doorbell, nursery)
        # As with a WebSocket, whose tasks run before the caller does: the wakeup is missed.
        await elapse(1)
        return channel

    async def test(world: Network) -> None:
        bell = Poller()

        def accept(channel: Channel) -> None:
            channel.send_nowait([handshake.encode(Welcome(CLUSTER, 1, 101, 5)), b"early"])

        monkeypatch.setattr(MemoryTransport, "connect", slow)
        async with world.network.transport("n1").listen("memory://n1", bell, accept):
            two = await world.node(2)
            await until(lambda: two.frames == [(V1, b"early")])
            assert two.events == [PeerUp(V1)]
            two.stop()
        bell.close()

    run_on_network(test)


# --- clients --------------------------------------------------------------------------------------


@pytest.mark.parametrize("cluster", [CLUSTER, ""])
def test_client_handshake_returns_every_member_url(cluster: str) -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, boot=55)
        client = await world.stranger()
        client.say(replace(CLIENT, cluster=cluster), b"in one breath")
        urls = {node: member.url for node, member in MEMBERS.items()}
        assert await client.welcome() == Welcome(CLUSTER, 1, 101, 55, urls)
        await until(lambda: one.frames == [(1, b"in one breath")])
        assert one.events == [ClientUp(1)]
        assert one.links.status().clients == 1
        assert one.links.reply(1, [b"answer"])
        assert await client.hear() == b"answer"

    run_on_network(test)


def test_disconnected_client_id_is_not_reused() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        for number in (1, 2):
            client = await world.stranger()
            client.say(CLIENT)
            await client.welcome()
            client.channel.close()
            await one.until_event(ClientUp(number), ClientDown(number))
            assert not one.links.reply(number, [b"too late"])
        assert one.links.status().clients == 0

    run_on_network(test)


def test_client_that_does_not_read_is_disconnected_at_the_buffer_limit() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, options=NodeOptions(client_unsent_bytes_max=1_000_000))
        client = await world.stranger()
        client.say(CLIENT)
        await client.welcome()
        sent = 0
        while one.links.reply(1, [bytes(100_000)]):
            sent += 1
            assert sent < 100
        await one.until_event(ClientDown(1))
        await client.end()

    run_on_network(test)


def test_client_over_the_limit_is_rejected_until_another_disconnects() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, options=NodeOptions(clients_max=1))
        first, second = await world.stranger(), await world.stranger()
        first.say(CLIENT)
        await first.welcome()
        second.say(CLIENT)
        reason = await second.refusal()
        assert "node 1 has 1 client connections, its limit" in reason
        assert "clients_max" in reason
        first.channel.close()
        await one.until_event(ClientDown(1))
        third = await world.stranger()
        third.say(CLIENT)
        await third.welcome()

    run_on_network(test)


def test_disconnect_during_send_is_reported_once() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        peer, client = await world.stranger(name="peer"), await world.stranger(name="client")
        peer.say(HELLO)
        client.say(CLIENT)
        await peer.welcome()
        await client.welcome()
        await one.until_event(PeerUp(V3), ClientUp(1))
        # In the same event loop iteration, before the node notices the partition.
        world.network.cut("n1", "peer")
        world.network.cut("n1", "client")
        assert not one.links.send(3, [b"x"])
        assert not one.links.reply(1, [b"x"])
        await one.until_event(PeerDown(V3), ClientDown(1))
        assert len(one.events) == 4

    run_on_network(test)
