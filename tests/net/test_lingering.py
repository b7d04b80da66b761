"""Last frames on a transport that sends from a task, and drops its send buffer when it closes."""

from __future__ import annotations

import math
from contextlib import suppress

import pytest
import trio

from paxos.formation import probes
from paxos.net import handshake
from paxos.net.lingering import LINGER_S, LINGERING_MAX, LingeringChannels
from paxos.runtime.network.admission import LocalRollback
from paxos.transport import ChannelClosed
from tests.runtime.network.connection_harness import CLIENT, HELLO, V3, elapse, run_on_network
from transports.memory import MemoryChannel


@pytest.fixture
def delay_sends(monkeypatch):
    """Return a function that makes all later sends on memory channels take some seconds."""
    send_now, sending = MemoryChannel.send_nowait, set()

    def delay(world, seconds):
        async def send_later(channel, frames):
            await elapse(seconds)
            sending.remove(channel)
            with suppress(ChannelClosed):
                send_now(channel, frames)

        def send_nowait(channel, frames):
            sending.add(channel)
            world._nursery.start_soon(send_later, channel, frames)

        monkeypatch.setattr(MemoryChannel, "send_nowait", send_nowait)
        monkeypatch.setattr(MemoryChannel, "unsent_bytes", property(lambda c: int(c in sending)))

    return delay


async def start_waiting_node(world):
    transport = world.network.transport("n1")
    await world._nursery.start(probes.listen, "memory://n1", lambda _: transport, None, str)


async def start_running_node(world):
    await world.node(1)


@pytest.mark.parametrize("start", [start_waiting_node, start_running_node])
def test_refusal_arrives_before_the_close(start, delay_sends):
    async def test(world):
        await start(world)
        stranger = await world.stranger()
        stranger.say(b"nonsense")
        delay_sends(world, 0.5)
        assert await stranger.refusal()
        assert trio.current_time() < 0.6

    run_on_network(test)


@pytest.mark.parametrize("start", [start_waiting_node, start_running_node])
def test_channel_that_never_sends_is_closed_at_the_time_limit(start, delay_sends):
    async def test(world):
        await start(world)
        stranger = await world.stranger()
        stranger.say(b"nonsense")
        delay_sends(world, math.inf)
        await stranger.end()
        assert trio.current_time() == pytest.approx(LINGER_S, abs=0.1)

    run_on_network(test)


def test_running_node_answers_a_probe_and_ignores_later_frames(delay_sends):
    async def test(world):
        node = await world.node(1)
        node.links._handshake_handler._handle_probe = lambda _: b"answer"
        stranger = await world.stranger()
        stranger.say(handshake.encode_probe(b"question"))
        delay_sends(world, 0.5)
        await elapse(0.1)
        delay_sends(world, 0.1)
        stranger.say(CLIENT)
        assert handshake.decode_probe_response(await stranger.hear()) == b"answer"
        await stranger.end()
        assert node.events == []

    run_on_network(test)


def test_node_that_stops_after_its_rollback_still_tells_the_peer(delay_sends):
    async def test(world):
        node = await world.node(1)
        node.links._handshake_handler._is_batch_missing = lambda _: True
        peer = await world.stranger()
        peer.say(HELLO)
        delay_sends(world, 0.5)
        await node.until_event(LocalRollback(V3, HELLO.receiver_log_end))
        node.stop()
        assert (await peer.refusal()).startswith(handshake.ROLLBACK_PREFIX)
        await elapse(0.1)
        await world.node(1)  # it has stopped, so its address is free

    run_on_network(test)


def test_oldest_channel_is_closed_at_the_count_limit():
    class StuckChannel:
        unsent_bytes, closed = 1, False

        def close(self):
            self.closed = True

    async def test():
        lingering, channels = (
            LingeringChannels(),
            [StuckChannel() for _ in range(LINGERING_MAX + 1)],
        )
        for channel in channels:
            lingering.close_when_sent(channel)
        assert [each for each in channels if each.closed] == channels[:1]
        lingering.close_all()
        assert all(each.closed for each in channels)

    trio.run(test)
