"""The transport of an embedded node's client, which reaches that node without a socket."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

import trio

from paxos.net.urls import normalize_url

if TYPE_CHECKING:
    from paxos.connect import TransportFor
    from paxos.embedding.shared import SharedNode
    from paxos.net.poller import Poller
    from paxos.runtime.node import Node
    from paxos.transport import Channel, Transport

SOCKET_SCHEMES = ("tcp", "tls", "ws", "wss", "unix")
"""The schemes that are bypassed. A registered transport may authenticate in a way of its own."""


def with_direct_transport(node: Node | SharedNode, transport_for: TransportFor) -> TransportFor:
    """Wrap ``transport_for``, so that connections to ``node`` stay in the process."""
    node_url = normalize_url(node.url)
    if node_url.partition("://")[0] not in SOCKET_SCHEMES:
        return transport_for

    def select_transport(url: str) -> Transport:
        transport = transport_for(url)
        return _DirectTransport(node, transport) if normalize_url(url) == node_url else transport

    return select_transport


class _DirectTransport:
    """Connects in the process if the node allows it, and otherwise through ``transport``."""

    def __init__(self, node: Node | SharedNode, transport: Transport) -> None:
        self._node = node
        self._transport = transport
        self.schemes = transport.schemes

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        await trio.lowlevel.checkpoint()
        channel = self._node.connect_in_process(doorbell)
        return channel or await self._transport.connect(url, doorbell, nursery)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        return self._transport.listen(url, doorbell, accept)
