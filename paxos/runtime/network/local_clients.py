"""In-process connections between an embedded node and the clients in its trio run.

They carry the same frames as a socket, so the handshake, sessions, ACLs, limits and redirects apply
unchanged. Waking another task costs more than the socket itself, so a client may also let the
node's task run its event loop iterations, directly before and after the node's own. A client never
runs during an iteration of the node, and sees only the responses that the node has sent.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from paxos.transport import FRAME_BYTES_MAX
from transports.memory import Direction, MemoryChannel

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials
    from paxos.transport import Channel

IN_PROCESS_ADDRESS = "in-process:0"
"""The address of an in-process client, in logs and for the connection limits."""


class LocalClientManager:
    """The in-process connections of one node.

    Args:
        poller: The poller that the node's main task waits on.
        accept: Registers a new inbound channel with the node.
    """

    def __init__(self, poller: Poller, accept: Callable[[Channel], None]) -> None:
        self._poller = poller
        self._accept = accept
        # The clients to run; other threads add to it.
        self._scheduled_clients: dict[_ClientChannel, None] = {}
        # The input of the iteration that is about to run.
        self._ready_channels: list[Channel] | None = None
        self._is_iterating = False

    def connect(self, url: str, poller: Poller, credentials: Credentials | None) -> Channel:
        """Open a connection, and return the client's end.

        Args:
            url: The node's URL, for error messages.
            poller: The client's poller.
            credentials: Authenticate the client as their owner. None leaves it anonymous.
        """

        def on_responses(_: Channel | None) -> None:
            if self._is_iterating and client_end.iterate is not None:
                self._scheduled_clients[client_end] = None
            else:
                poller.wake(client_end)

        requests = Direction(self._on_requests, FRAME_BYTES_MAX)
        responses = Direction(on_responses, FRAME_BYTES_MAX)
        client_end = _ClientChannel(url, requests, responses, self._schedule_client)
        if credentials is None:
            self._accept(MemoryChannel(IN_PROCESS_ADDRESS, responses, requests, FRAME_BYTES_MAX))
        else:
            self._accept(_AuthenticatedChannel(responses, requests, credentials))
        return client_end

    def run_iteration(self, iterate: Callable[[list[Channel]], None], ready: list[Channel]) -> None:
        """Run one iteration of the node. Clients send before it, and receive after it."""
        if self._scheduled_clients:
            self._ready_channels = ready
            try:
                self._run_scheduled_clients()
            finally:
                self._ready_channels = None
        self._is_iterating = True
        try:
            iterate(ready)
        finally:
            self._is_iterating = False
        if self._scheduled_clients:
            self._run_scheduled_clients()

    def _run_scheduled_clients(self) -> None:
        # A client that becomes due meanwhile waits, so that a busy one cannot starve the node.
        for end in list(self._scheduled_clients):
            del self._scheduled_clients[end]
            if end.iterate is not None:
                end.iterate()

    def _schedule_client(self, end: _ClientChannel) -> None:
        self._scheduled_clients[end] = None
        self._poller.wake()

    def _on_requests(self, channel: Channel | None) -> None:
        if self._ready_channels is None or channel is None:
            self._poller.wake(channel)
        elif channel not in self._ready_channels:
            self._ready_channels.append(channel)


class _ClientChannel(MemoryChannel):
    """The client's end of a connection. It implements the client's ``EmbeddedNodeChannel``."""

    def __init__(
        self,
        url: str,
        outgoing: Direction,
        incoming: Direction,
        wake: Callable[[_ClientChannel], None],
    ) -> None:
        super().__init__(url, outgoing, incoming, FRAME_BYTES_MAX)
        self._wake = wake
        self.iterate: Callable[[], None] | None = None

    def host(self, run_once: Callable[[], None]) -> Callable[[], None]:
        self.iterate = run_once
        return lambda: self._wake(self)

    def close(self) -> None:
        self.iterate = None
        super().close()


class _AuthenticatedChannel(MemoryChannel):
    """The node's end of a connection in a secure cluster.

    The client has the identity of the node's certificate. As with mutual TLS, the connection is
    closed when that certificate expires or is revoked.
    """

    def __init__(self, outgoing: Direction, incoming: Direction, credentials: Credentials) -> None:
        super().__init__(IN_PROCESS_ADDRESS, outgoing, incoming, FRAME_BYTES_MAX)
        self._credentials = credentials
        credentials.track(self)

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Authenticated``."""
        identity = self._credentials.own
        return replace(identity, role=None, name=str(identity)) if identity.fault else identity

    def revoke(self, reason: str) -> None:
        """See ``paxos.security.credentials.Revocable``."""
        self.sever(reason)
