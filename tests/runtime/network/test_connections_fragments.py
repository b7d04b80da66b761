"""The connection manager fragments large frames to peers."""

from paxos.net.fragments import FRAGMENT_BYTES, Fragmenter
from tests.runtime.network.connection_harness import HELLO, V3, elapse, open_network

FRAME = bytes(3 * FRAGMENT_BYTES)
FRAGMENTS = Fragmenter(FRAGMENT_BYTES).split([FRAME])


async def connect(world):
    node, peer = await world.node(1), await world.stranger()
    peer.say(HELLO)
    await peer.welcome()
    return node, peer


async def test_large_frame_is_sent_in_fragments(autojump_clock):
    async with open_network() as world:
        node, peer = await connect(world)
        node.links.send(3, [FRAME])
        assert await peer.take(1) == FRAGMENTS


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
