"""One connection to one node, question by question: for what is asked rarely and of that very node.

Owns the dial, the handshake and the end of the connection. Retries nothing, keeps no session, and
knows nothing of who leads: what a program asks all the time goes through the client.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import trio

from paxos import codec
from paxos.core.config import FEATURE_MEMBERSHIP
from paxos.core.errors import PaxosError
from paxos.core.ids import NodeId
from paxos.core.messages import ClientAnswer, ClientMessage, StatusAnswer
from paxos.exception_groups import plain_errors
from paxos.net import handshake
from paxos.net.handshake import Hello, Kind, Welcome
from paxos.net.poller import Poller
from paxos.net.status import NEWS
from paxos.transport import Channel, ChannelClosed, Transport, TransportError


class NodeConnectionFailed(PaxosError):
    """The node could not be reached, refused, or the connection broke; ``reason`` says which."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@asynccontextmanager
async def connect_to_node(
    url: str,
    transport_for: Callable[[str], Transport],
    *,
    cluster: str = "",
) -> AsyncIterator[NodeConnection]:
    """Talk to the node at ``url`` inside the context.

    Args:
        url: Where it listens.
        transport_for: Finds the transport for a URL.
        cluster: The cluster's id it must belong to; empty for any.

    Raises:
        NodeConnectionFailed: It could not be reached, or refused.
    """
    with plain_errors(), Poller() as poller:
        async with trio.open_nursery() as nursery:
            try:
                channel = await transport_for(url).connect(url, poller, nursery)
            except TransportError as error:
                raise NodeConnectionFailed(str(error)) from error
            conversation = NodeConnection(channel, poller)
            try:
                await conversation.greet(cluster)
                yield conversation
            finally:
                channel.close()
                nursery.cancel_scope.cancel()


class NodeConnection:
    """An open connection. Made by ``connect_to_node``; for one task at a time."""

    def __init__(self, channel: Channel, poller: Poller) -> None:
        self._channel = channel
        self._poller = poller
        self._frames: list[bytes] = []
        self.members: Mapping[NodeId, str] = {}
        """URL by node id, as the node said."""

    async def greet(self, cluster: str) -> None:
        """Say who is asking, and hear who answers."""
        # Nodes keep places for clients that name this feature: what operators ask comes so.
        self._send(handshake.encode(Hello(cluster, Kind.CLIENT, feature=FEATURE_MEMBERSHIP)))
        self._poller.ring(self._channel)
        try:
            welcome: Welcome = handshake.decode_answer(await self._frame())
        except (handshake.HandshakeRefused, handshake.HandshakeInvalid) as error:
            raise NodeConnectionFailed(str(error)) from error
        if cluster and welcome.cluster != cluster:
            raise NodeConnectionFailed(
                f"reached a node of cluster {welcome.cluster}, not of {cluster}"
            )
        self.members = welcome.members

    def say(self, message: ClientMessage) -> None:
        """Send a message.

        Raises:
            NodeConnectionFailed: The connection is gone.
        """
        self._send(codec.encode(message))

    async def hear(self) -> ClientAnswer:
        """Wait for the next message that answers something: news that nobody asked for is not.

        Raises:
            NodeConnectionFailed: The connection is gone, or what came makes no sense.
        """
        while True:
            frame = await self._frame()
            try:
                answer = codec.decode_answer(frame)
            except codec.ProtocolError as error:
                raise NodeConnectionFailed(str(error)) from error
            if not isinstance(answer, StatusAnswer) or answer.number != NEWS:
                return answer

    def _send(self, frame: bytes) -> None:
        try:
            self._channel.send_nowait([frame])
        except ChannelClosed as error:
            raise NodeConnectionFailed(str(error)) from error

    async def _frame(self) -> bytes:
        try:
            while not self._frames:
                await self._poller.wait(math.inf)
                self._frames = self._channel.receive_nowait()
        except ChannelClosed as error:
            raise NodeConnectionFailed(str(error)) from error
        return self._frames.pop(0)
