"""A request-response connection to one specific node, for administrative requests.

It connects, performs the handshake and closes. Unlike the client, it has no retries, session or
leader discovery.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import trio

from paxos import codec
from paxos.core.errors import PaxosError
from paxos.core.ids import NodeId
from paxos.core.messages import STILL_WORKING, ClientAnswer, ClientMessage, StatusAnswer
from paxos.net import handshake
from paxos.net.handshake import Hello, Kind, Welcome
from paxos.net.poller import Poller
from paxos.net.status import MEMBERSHIP_UPDATE_ID
from paxos.support.exception_groups import unwrap_groups
from paxos.transport import Channel, ChannelClosed, Transport, TransportError


class NodeConnectionFailed(PaxosError):
    """The node was unreachable, refused the handshake or disconnected. See ``reason``."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@asynccontextmanager
async def connect_to_node(
    url: str, transport_for: Callable[[str], Transport], *, cluster: str = ""
) -> AsyncIterator[NodeConnection]:
    """Connect to the node at ``url`` for the duration of the context.

    Args:
        url: The node's URL.
        transport_for: Returns the transport for a URL.
        cluster: The expected cluster ID. Empty accepts any cluster.

    Raises:
        NodeConnectionFailed: The node was unreachable or refused the handshake.
    """
    with unwrap_groups(), Poller() as poller:
        async with trio.open_nursery() as nursery:
            try:
                channel = await transport_for(url).connect(url, poller, nursery)
            except TransportError as error:
                raise NodeConnectionFailed(str(error)) from error
            connection = NodeConnection(channel, poller)
            try:
                await connection.do_handshake(cluster)
                yield connection
            finally:
                channel.close()
                nursery.cancel_scope.cancel()


class NodeConnection:
    """An open connection from ``connect_to_node``. Only one task may use it at a time."""

    def __init__(self, channel: Channel, poller: Poller) -> None:
        self._channel = channel
        self._poller = poller
        self._frames: list[bytes] = []
        self.welcome: Welcome
        self.members: Mapping[NodeId, str] = {}
        """Member URLs by node ID, as reported by the node."""

    async def do_handshake(self, cluster: str) -> None:
        """Perform the handshake."""
        self._send(
            handshake.encode(Hello(cluster, Kind.CLIENT, feature=handshake.OPERATOR_FEATURE))
        )
        self._poller.wake(self._channel)
        try:
            welcome: Welcome = handshake.decode_hello_response(await self._receive_frame())
        except (handshake.HandshakeRefused, handshake.HandshakeInvalid) as error:
            raise NodeConnectionFailed(str(error)) from error
        self.welcome, self.members = welcome, welcome.members
        self.check_cluster(cluster)

    def check_cluster(self, cluster: str) -> None:
        """Raise ``NodeConnectionFailed`` if the node is not in ``cluster``. Empty accepts any."""
        if cluster and self.welcome.cluster != cluster:
            raise NodeConnectionFailed(
                f"reached a node of cluster {self.welcome.cluster}, not of {cluster}"
            )

    def send(self, message: ClientMessage) -> None:
        """Send a message.

        Raises:
            NodeConnectionFailed: The connection is closed.
        """
        self._send(codec.encode(message))

    async def receive(self) -> ClientAnswer:
        """Wait for the next response, skipping unsolicited status updates and ``STILL_WORKING``.

        Raises:
            NodeConnectionFailed: The connection is closed, or the response is malformed.
        """
        while True:
            frame = await self._receive_frame()
            try:
                response = codec.decode_answer(frame)
            except codec.ProtocolError as error:
                raise NodeConnectionFailed(str(error)) from error
            if response == STILL_WORKING:
                continue
            if not isinstance(response, StatusAnswer) or response.number != MEMBERSHIP_UPDATE_ID:
                return response

    def _send(self, frame: bytes) -> None:
        try:
            self._channel.send_nowait([frame])
        except ChannelClosed as error:
            raise NodeConnectionFailed(str(error)) from error

    async def _receive_frame(self) -> bytes:
        try:
            while not self._frames:
                await self._poller.wait(math.inf)
                self._frames = self._channel.receive_nowait()
        except ChannelClosed as error:
            raise NodeConnectionFailed(str(error)) from error
        return self._frames.pop(0)
