"""The connection manager fragments large frames, but only for peers that accept fragments."""

from dataclasses import replace

import pytest

from paxos.core.config import FEATURE_FRAGMENTS
from paxos.net.fragments import FRAGMENT_BYTES, Fragmenter
from tests.runtime.network.connection_harness import HELLO, V3, elapse, open_network

FRAME = bytes(3 * FRAGMENT_BYTES)
FRAGMENTS = Fragmenter(FRAGMENT_BYTES).split([FRAME])


async def connect(world, feature=FEATURE_FRAGMENTS):
    node, peer = await world.node(1), await world.stranger()
    peer.say(replace(HELLO, feature=feature))
    await peer.welcome()
    return node, peer


@pytest.mark.parametrize("is_older", [False, True])
async def test_only_a_peer_of_an_older_release_gets_whole_frames(autojump_clock, is_older):
    async with open_network() as world:
        node, peer = await connect(world, FEATURE_FRAGMENTS - is_older)
        node.links.send(3, [FRAME])
        assert await peer.take(1) == ([FRAME] if is_older else FRAGMENTS)


async def test_fragment_is_a_sign_of_life_until_its_frame_is_complete(autojump_clock):
    async with open_network() as world:
        node, peer = await connect(world)
        for fragment, receiving in zip(FRAGMENTS, ([V3], [V3], []), strict=True):
            peer.say(fragment)
            await elapse(0.1)
            assert node.links.take_receiving() == receiving
        assert node.frames == [(V3, FRAME)]


async def test_lost_fragment_closes_the_connection(autojump_clock):
    async with open_network() as world:
        node, peer = await connect(world)
        peer.say(*FRAGMENTS[::2])
        await peer.end()
        assert (node.frames, node.links.status().bad_frames) == ([], 1)
