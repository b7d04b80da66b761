"""Connection managers and raw peers on an in-memory network with virtual time."""

from __future__ import annotations

import math
import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import trio
from trio.testing import MockClock

from paxos.core.ids import Voter
from paxos.net import handshake
from paxos.net.handshake import Hello, Kind, Rejected, Welcome
from paxos.net.poller import Poller
from paxos.runtime.network.connections import (
    ConnectionEvent,
    ConnectionManager,
    FrameOrigin,
    Member,
    PeerConnection,
)
from paxos.runtime.options import NodeOptions
from paxos.storage.base import Identity
from paxos.transport import Channel, ChannelClosed, Transport
from tests.waiting import until
from transports.memory import MemoryNetwork

CLUSTER = "0123456789abcdef" * 2
MEMBERS = {node: Member(f"memory://n{node}", 100 + node) for node in (1, 2, 3)}
V1, V2, V3 = (Voter(node, 100 + node) for node in (1, 2, 3))
ELECTION_TIMEOUT_S = 0.5
HELLO = Hello(CLUSTER, Kind.REPLICA, node=3, incarnation=103, boot=7, expected=1)
CLIENT = Hello(CLUSTER, Kind.CLIENT)


class Node:
    """A connection manager without a replica. It records events and frames."""

    def __init__(
        self,
        world: Network,
        node: int,
        boot: int = 0,
        options: NodeOptions | None = None,
        url: str = "",
    ) -> None:
        self.bell = Poller()
        self.events: list[ConnectionEvent] = []
        self.frames: list[tuple[FrameOrigin, bytes]] = []
        self.url = url or MEMBERS[node].url
        self._world = world
        self._scope = trio.CancelScope()
        transport = world.network.transport(self.url.removeprefix("memory://"))

        def transport_for(_: str) -> Transport:
            return transport

        self.links = ConnectionManager(
            identity=Identity(CLUSTER, node, 100 + node),
            boot_id=boot or node,
            members=world.members,
            poller=self.bell,
            transport_for=transport_for,
            rng=random.Random(node),
            options=options or NodeOptions(),
            election_timeout_s=ELECTION_TIMEOUT_S,
        )

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        with self.bell, self._scope:
            async with trio.open_nursery() as nursery:
                assert await nursery.start(self.links.run, self.url) == self.url
                task_status.started()
                while True:
                    taken = self.links.receive(await self.bell.wait(math.inf))
                    self.events += self.links.take_events()
                    self.frames += [(each.origin, frame) for each in taken for frame in each.frames]

    def stop(self) -> None:
        self._scope.cancel()

    async def until_event(self, *events: ConnectionEvent) -> None:
        await until(lambda: set(events) <= set(self.events))

    def link(self, node: int) -> PeerConnection:
        return next(each for each in self.links.status().peers if each.node == node)


class RawConnection:
    """A raw channel to a node, driven by the test."""

    def __init__(self, channel: Channel, bell: Poller) -> None:
        self.channel = channel
        self.bell = bell
        bell.wake(channel)

    def say(self, *frames: bytes | Hello) -> None:
        self.channel.send_nowait(
            [handshake.encode(each) if isinstance(each, Hello) else each for each in frames]
        )

    async def hear(self) -> bytes:
        return (await self.take(1))[0]

    async def take(self, count: int) -> list[bytes]:
        frames: list[bytes] = []
        while len(frames) < count:
            if self.channel in await self.bell.wait(math.inf):
                frames += self.channel.receive_nowait()
        return frames

    async def welcome(self) -> Welcome:
        return handshake.decode_hello_response(await self.hear())

    async def refusal(self) -> str:
        answer = handshake.decode(await self.hear())
        assert isinstance(answer, Rejected)
        await self.end()
        return answer.reason

    async def end(self) -> None:
        """Wait until the other side closes."""
        with suppress(ChannelClosed):
            while True:
                await self.hear()


class Network:
    """A network, and what runs on it."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.network = MemoryNetwork()
        self.members = dict(MEMBERS)
        self._nursery = nursery
        self._bells: list[Poller] = []

    async def node(
        self, node: int, boot: int = 0, options: NodeOptions | None = None, url: str = ""
    ) -> Node:
        started = Node(self, node, boot, options, url)
        await self._nursery.start(started.run)
        return started

    async def stranger(self, to: str = "n1", name: str = "stranger") -> RawConnection:
        bell = Poller()
        self._bells.append(bell)
        channel = await self.network.transport(name).connect(f"memory://{to}", bell, self._nursery)
        return RawConnection(channel, bell)

    def start(self, talk: Callable[[Node, Node], Awaitable[None]], one: Node, other: Node) -> None:
        self._nursery.start_soon(talk, one, other)

    def close(self) -> None:
        for bell in self._bells:
            bell.close()


@asynccontextmanager
async def open_network() -> AsyncGenerator[Network]:
    async with trio.open_nursery() as nursery:
        world = Network(nursery)
        try:
            yield world
        finally:
            nursery.cancel_scope.cancel()
            world.close()


def run_on_network(test: Callable[[Network], Awaitable[None]]) -> None:
    async def run() -> None:
        with trio.fail_after(1_000):
            async with open_network() as world:
                await test(world)

    trio.run(run, clock=MockClock(autojump_threshold=0))


async def elapse(seconds: float) -> None:
    with trio.move_on_after(seconds):
        await trio.sleep_forever()


async def exchange_heartbeats(one: Node, other: Node) -> None:
    """Send frames between nodes 1 and 2, as heartbeats do."""
    while one.links.send(2, [b"still here"]) and other.links.send(1, [b"still here"]):
        await elapse(0.1)
