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

REMOTE = "in-process:0"
"""The address of an in-process client, in logs and for the connection limits."""


class LocalClients:
    """The in-process connections of one node.

    Args:
        poller: The poller that the node's main task waits on.
        accept: Registers a new inbound channel with the node.
    """

    def __init__(self, poller: Poller, accept: Callable[[Channel], None]) -> None:
        self._poller = poller
        self._accept = accept
        self._due: dict[_ClientEnd, None] = {}  # the clients to run; other threads add to it
        self._ready: list[Channel] | None = None  # the input of the iteration that is about to run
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
                self._due[client_end] = None
            else:
                poller.wake(client_end)

        requests = Direction(self._on_requests, FRAME_BYTES_MAX)
        responses = Direction(on_responses, FRAME_BYTES_MAX)
        client_end = _ClientEnd(url, requests, responses, self._wake_for)
        if credentials is None:
            self._accept(MemoryChannel(REMOTE, responses, requests, FRAME_BYTES_MAX))
        else:
            self._accept(_AuthenticatedEnd(responses, requests, credentials))
        return client_end

    def run_iteration(self, iterate: Callable[[list[Channel]], None], ready: list[Channel]) -> None:
        """Run one iteration of the node. Clients send before it, and receive after it."""
        if self._due:
            self._ready = ready
            try:
                self._run_due()
            finally:
                self._ready = None
        self._is_iterating = True
        try:
            iterate(ready)
        finally:
            self._is_iterating = False
        if self._due:
            self._run_due()

    def _run_due(self) -> None:
        # A client that becomes due meanwhile waits, so that a busy one cannot starve the node.
        for end in list(self._due):
            del self._due[end]
            if end.iterate is not None:
                end.iterate()

    def _wake_for(self, end: _ClientEnd) -> None:
        self._due[end] = None
        self._poller.wake()

    def _on_requests(self, channel: Channel | None) -> None:
        if self._ready is None or channel is None:
            self._poller.wake(channel)
        elif channel not in self._ready:
            self._ready.append(channel)


class _ClientEnd(MemoryChannel):
    """The client's end of a connection. It implements ``paxos.client.client.HostChannel``."""

    def __init__(
        self, url: str, outgoing: Direction, incoming: Direction, wake: Callable[[_ClientEnd], None]
    ) -> None:
        super().__init__(url, outgoing, incoming, FRAME_BYTES_MAX)
        self._wake = wake
        self.iterate: Callable[[], None] | None = None

    def host(self, iterate: Callable[[], None]) -> Callable[[], None]:
        self.iterate = iterate
        return lambda: self._wake(self)

    def close(self) -> None:
        self.iterate = None
        super().close()


class _AuthenticatedEnd(MemoryChannel):
    """The node's end of a connection in a secure cluster.

    The client has the identity of the node's certificate. As with mutual TLS, the connection is
    closed when that certificate expires or is revoked.
    """

    def __init__(self, outgoing: Direction, incoming: Direction, credentials: Credentials) -> None:
        super().__init__(REMOTE, outgoing, incoming, FRAME_BYTES_MAX)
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
