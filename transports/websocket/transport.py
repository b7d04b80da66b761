"""Dialing and listening on ``ws://`` and ``wss://`` URLs."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING

import trio

from paxos.security.anonymous_credentials import NO_CERTIFICATE_MESSAGE, AnonymousCredentials
from paxos.transport import (
    FRAME_BYTES_MAX,
    Channel,
    TransportError,
)
from transports import address
from transports.exposure import OpenPort
from transports.forwarded_for import Forwarders
from transports.tls.accept_queue import AcceptQueue
from transports.tls.session import Session
from transports.tls.stream import client_handshake, register_listener
from transports.websocket import handshake
from transports.websocket.channel import TlsWebSocketChannel, WebSocketChannel
from transports.websocket.sender import message_bytes_max

if TYPE_CHECKING:
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials

CONNECT_TIMEOUT_S = 3.0
"""Timeout for opening the TCP connection."""

LISTEN_BACKLOG = 1024
"""The listen backlog. It is large because all clients may reconnect at once."""

_BAD_REQUEST_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
)
_TLS_REQUIRED_RESPONSE = (
    b"HTTP/1.1 426 Upgrade Required\r\nUpgrade: TLS/1.3\r\nConnection: Upgrade, close\r\n"
    b"Content-Length: 0\r\n\r\n"
)


class WebSocketTransport:
    """The transport for ``ws://host:port/path``, or for ``wss://`` if it has credentials.

    The path and any query are for reverse proxies, and are sent as written. A node accepts any.
    Write each path as the proxy expects it, with any last slash, because redirects are not
    followed. A client's URL may have a query, such as a token that the proxy checks. HTTP
    authentication is not supported.

    A client with a certificate trusts a proxy whose certificate is from the cluster's CA, or has a
    name that ``tls_names`` maps to ``proxy``. A client without one trusts a publicly trusted
    certificate for the host in the URL; set ``SSL_CERT_FILE`` to use other CAs. A node that
    connects to another node trusts only a node, never a proxy.

    With TLS passthrough (``stream`` in nginx), nodes see each client's own certificate. Clients
    send the host name as SNI, so one port can route to several nodes. Nodes use ``X-Forwarded-For``
    to log a client's address, never to authenticate it.

    Args:
        frame_bytes_max: The maximum size of a sent or received frame.
        origins: The web origins that may connect, such as ``https://console.example``. Without this
            check, any page open in a browser inside the network could reach a node (RFC 6455,
            section 10.2). Clients that send no Origin header are always accepted.
        credentials: The local certificate and the rules for verifying peers.
        forwarders: The reverse proxies whose ``X-Forwarded-For`` is trusted.
        dial: The function that opens the underlying TCP connection.
    """

    schemes: tuple[str, ...] = ("ws",)

    def __init__(
        self,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        origins: Iterable[str] = (),
        credentials: Credentials | AnonymousCredentials | None = None,
        forwarders: Forwarders | None = None,
        dial: address.Dial = address.dial,
    ) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._dial = dial
        self._credentials = credentials
        if credentials is not None:
            self.schemes = ("wss",)
        allowed_origins = frozenset(handshake.normalize_origin(each) for each in origins)
        policy = handshake.ListenerPolicy(
            message_bytes_max(frame_bytes_max), allowed_origins, forwarders or Forwarders()
        )
        self._accept_upgrade = partial(handshake.upgrade_server, policy)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``. The channel's tasks run in ``nursery``."""
        target, path = address.parse(url, *self.schemes), address.request_path(url)
        tcp_stream = await self._dial(url, target, CONNECT_TIMEOUT_S)
        session = None
        if self._credentials is not None:
            session = Session(self._credentials, server_side=False, host=target.host)
            try:
                await client_handshake(url, tcp_stream, session)
            except BaseException as error:
                await trio.aclose_forcefully(tcp_stream)
                if isinstance(self._credentials, AnonymousCredentials) and isinstance(
                    error, TransportError
                ):
                    raise TransportError(f"{error}; {NO_CERTIFICATE_MESSAGE}") from error
                raise
        channel = self._create_channel(tcp_stream, doorbell, session)
        stream = channel.attach(tcp_stream, session)
        host = address.host_header(url, target)
        upgrade = partial(
            handshake.upgrade_client, host, path, message_bytes_max(self._frame_bytes_max)
        )
        problem: str = await nursery.start(
            handshake.run_connection, channel, stream, upgrade, trio.CancelScope()
        )
        if problem:
            raise TransportError(f"{url}: cannot connect: {problem}")
        return channel

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport.listen``. Leaving the context also closes the accepted channels."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, poller: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str]:
        if isinstance(self._credentials, AnonymousCredentials):
            raise TransportError(f"{url}: cannot listen: {NO_CERTIFICATE_MESSAGE}")
        path = address.request_path(url)
        open_port = OpenPort.NODE if self._credentials is None else None
        target = address.parse(url, *self.schemes)
        listener = await address.bind(url, target, LISTEN_BACKLOG, open_port)
        bound_url = address.bound_url(self.schemes[0], listener) + path.removesuffix("/")

        async def on_accept(
            tcp_stream: trio.SocketStream, session: Session | None, release: Callable[[], None]
        ) -> None:
            async with trio.open_nursery() as nursery:
                channel = self._create_channel(tcp_stream, poller, session)
                # Cancel the upgrade at EOF. Otherwise trio-websocket would keep waiting for the
                # HTTP request of a client that has disconnected.
                upgrade_scope = trio.CancelScope()
                stream = handshake.EofReportingStream(
                    channel.attach(tcp_stream, session), upgrade_scope.cancel
                )
                upgrade = partial(self._accept_upgrade, channel)
                problem = await nursery.start(
                    handshake.run_connection, channel, stream, upgrade, upgrade_scope
                )
                release()
                if not problem:
                    accept(channel)

        rejection_response = (
            _BAD_REQUEST_RESPONSE if self._credentials is None else _TLS_REQUIRED_RESPONSE
        )
        accept_queue = AcceptQueue(self._credentials, rejection_response, on_accept)
        async with accept_queue.open(listener), trio.open_nursery() as nursery:
            if self._credentials is not None:
                register_listener(nursery, self._credentials, bound_url)
            yield bound_url
            nursery.cancel_scope.cancel()

    def _create_channel(
        self, stream: trio.SocketStream, poller: Poller, session: Session | None = None
    ) -> WebSocketChannel:
        address.configure_socket(stream.socket)
        remote = address.remote_address(stream.socket)
        if session is None:
            return WebSocketChannel(remote, poller, self._frame_bytes_max)
        return TlsWebSocketChannel(remote, poller, self._frame_bytes_max, session)
