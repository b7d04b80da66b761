"""The relay proxy, through which other edges reach the cluster's replicas.

It is an HTTP CONNECT proxy that allows no other targets, and does not authenticate its clients.

If the cluster uses TLS, the relay forwards only TLS. The replicas then authenticate each downstream
edge themselves, so the relay neither lends its own permissions nor can tamper with the data.

Without TLS, it also serves this edge's copy, which takes load off the cluster. A tunnel to the copy
allows only reads and watches of the configuration store, because the edge would upload any write
as its own.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Sequence
from typing import NoReturn
from urllib.parse import urlsplit

import h11
import trio

from paxos import codec
from paxos.core.messages import CancelWatch, Read, Watch
from paxos.logging.setup import logger
from paxos.net import handshake
from paxos.transport import TransportError
from statemachines.common import send_format
from transports import address
from transports.address import Address
from transports.exposure import OpenPort, is_loopback
from transports.framing import TLS_PREFIX, FrameDecoder, encode_frames
from transports.isolation import serve_isolated
from transports.tls_only import to_tls_url

LOCAL_COPY_ADDRESS = Address("copy.invalid", 1)
"""The CONNECT target that selects the edge's own copy. It cannot be a real host name."""

ANY_MEMBER_ADDRESS = Address("member.invalid", 1)
"""The CONNECT target that selects a random member, for an edge whose known members are all gone."""

CONNECTIONS_MAX = 4096
"""The connection limit, above which new connections are closed.

Each downstream edge uses up to three connections.
"""

REQUEST_BYTES_MAX = 16 * 1024
TIMEOUT_S = 5.0
"""The timeout for receiving the CONNECT request, again for connecting to the target, and again
for the start of TLS.
"""

READ_BUFFER_BYTES = 64 * 1024

QUERY_BYTES_MAX = 2 * 1024 * 1024
"""The size limit of one request to the copy. The largest request lists all prefixes of a scope."""

_READABLE_MACHINES = ("config", "")
"""The state machine names that may be read: the copy's, and "" for a client's liveness check."""

_NO_COPY_REASON = "This relay forwards only TLS, and serves no copy: upgrade this edge to 2.0.0"
_TLS_REQUIRED_REASON = "the relay forwards only TLS: give this process a credential of the cluster"


class RelayProxy:
    """The HTTP CONNECT proxy of a relay.

    Args:
        copy: The edge's listen address. None serves no copy, and forwards only TLS.
        replicas: Returns the currently known replica URLs.
        dialer_factory: Returns the function that connects to replicas, for a URL scheme.
        members: Returns the URLs that ``ANY_MEMBER_ADDRESS`` stands for.
    """

    def __init__(
        self,
        copy: Address | None,
        replicas: Callable[[], Collection[str]],
        dialer_factory: Callable[[str], address.Dial],
        members: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._members = members
        self._copy_address = copy
        self._replicas = replicas
        self._dialer_factory = dialer_factory
        self._connection_count = 0

    async def run(
        self,
        url: str,
        open_port: OpenPort | None = OpenPort.RELAY,
        *,
        task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        """Listen on ``url`` until cancelled, and report the bound URL to ``task_status``.

        Raises:
            TransportError: The proxy cannot or may not listen on ``url``; see ``address.bind``.
        """
        sock = await address.bind(url, address.parse(url, "tcp"), CONNECTIONS_MAX, open_port)
        bound_url = address.bound_url("tcp", sock)
        if open_port is not None and not is_loopback(sock.getsockname()[0]):
            logger().warning(
                "NOT ENCRYPTED: any client that reaches this relay can use the cluster",
                code="not_encrypted",
                url=bound_url,
                advice="give the cluster a secret; see docs/operate/security.md",
            )
        task_status.started(bound_url)
        await serve_isolated(sock, self._serve)

    async def _serve(self, client: trio.SocketStream) -> None:
        self._connection_count += 1
        try:
            if self._connection_count <= CONNECTIONS_MAX:
                await self._run_tunnel(client)
        finally:
            self._connection_count -= 1

    async def _run_tunnel(self, client: trio.SocketStream) -> None:
        address.configure_socket(client.socket)
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        with trio.move_on_after(TIMEOUT_S) as timeout_scope:
            try:
                target = await _read_connect_target(client, http)
            except h11.RemoteProtocolError:
                return
        if timeout_scope.cancelled_caught or target is None:
            return
        try:
            server = await self._dial_target(target)
        except TransportError:
            server = "Target unreachable"
        if isinstance(server, str):
            refusal = h11.Response(
                status_code=502, headers=[("Content-Length", "0")], reason=server
            )
            await client.send_all(http.send(refusal) or b"")
            return
        async with server:
            address.configure_socket(server.socket)
            await client.send_all(http.send(h11.Response(status_code=200, headers=[])) or b"")
            if self._copy_address is None and not await _forward_tls_start(client, server):
                return
            async with trio.open_nursery() as nursery:
                upstream = _pipe_read_requests if target == str(LOCAL_COPY_ADDRESS) else _pipe_bytes
                nursery.start_soon(upstream, client, server, nursery.cancel_scope)
                nursery.start_soon(_pipe_bytes, server, client, nursery.cancel_scope)

    async def _dial_target(self, target: str) -> trio.SocketStream | str:
        """Connect to ``target``. If it is not allowed, return the reason instead.

        Raises:
            TransportError: The target is allowed but unreachable.
        """
        if target == str(LOCAL_COPY_ADDRESS):
            if self._copy_address is None:
                return _NO_COPY_REASON
            return await address.dial(target, self._copy_address, TIMEOUT_S)
        is_any = target == str(ANY_MEMBER_ADDRESS) and bool(self._members())
        for url in [secrets.choice(self._members())] if is_any else self._replicas():
            # The scheme decides whether HTTPS_PROXY applies.
            scheme = urlsplit(url if self._copy_address else to_tls_url(url)).scheme
            try:
                replica = address.parse(url, urlsplit(url).scheme)
            except TransportError:
                continue  # a Unix socket, for example: CONNECT can name only a host and a port
            if is_any or target == str(replica):
                return await self._dialer_factory(scheme)(url, replica, TIMEOUT_S)
        return "Not a known replica"


async def _read_connect_target(stream: trio.SocketStream, http: h11.Connection) -> str | None:
    """Read a CONNECT request and return its target.

    Return an empty string for any other HTTP method, and None if the client sent no request.
    """
    while True:
        event = http.next_event()
        if event is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(READ_BUFFER_BYTES))
        elif isinstance(event, h11.Request) and event.method == b"CONNECT":
            return event.target.decode("ascii", "replace")
        else:
            return "" if isinstance(event, h11.Request) else None


async def _forward_tls_start(client: trio.SocketStream, server: trio.SocketStream) -> bool:
    """Forward the client's first bytes if they start TLS, and return whether they did.

    A node that is still migrating to TLS would also serve plaintext, to anybody.
    """
    data = b""
    with trio.move_on_after(TIMEOUT_S):
        while len(data) < len(TLS_PREFIX) and (more := await client.receive_some()):
            data += more
    if data.startswith(TLS_PREFIX):
        await server.send_all(data)
        return True
    if data:
        refusal = handshake.encode(handshake.Rejected(_TLS_REQUIRED_REASON))
        await client.send_all(encode_frames([refusal]))
    return False


async def _pipe_bytes(
    source: trio.SocketStream, sink: trio.SocketStream, cancel_scope: trio.CancelScope
) -> None:
    try:
        async for data in source:
            await sink.send_all(data)
    except trio.BrokenResourceError, trio.ClosedResourceError:
        pass  # one side has disconnected
    cancel_scope.cancel()


async def _pipe_read_requests(
    source: trio.SocketStream, sink: trio.SocketStream, cancel_scope: trio.CancelScope
) -> None:
    """Forward a handshake and then reads and watches. Anything else ends the tunnel."""
    decoder, handshake_frames_left = FrameDecoder(QUERY_BYTES_MAX, READ_BUFFER_BYTES), 1
    while data := await source.receive_some(READ_BUFFER_BYTES):
        frames = decoder.feed(data)
        if decoder.error or not all(map(_is_read, frames[handshake_frames_left:])):
            break
        if frames:
            handshake_frames_left = 0
            await sink.send_all(encode_frames(frames))
    cancel_scope.cancel()


def _is_read(frame: bytes) -> bool:
    try:
        message = codec.decode_client(frame)
    except codec.ProtocolError:
        return False
    if isinstance(message, Read | Watch):
        is_for_send_queue = message.query.startswith(send_format.PREFIX)
        return message.machine in _READABLE_MACHINES and not is_for_send_queue
    return isinstance(message, CancelWatch)
