"""The WebSocket transport, for networks that allow only HTTP.

Each binary message carries one or more whole frames, with the same framing as TCP. trio-websocket
has no non-blocking API, so each connection needs a sender and a receiver task. This transport
therefore costs much more than TCP: use it for edges and clients, not between the replicas of one
data center.

If malformed input makes trio-websocket ("the library" below) raise an exception, only that
connection is closed.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio
import trio_websocket

from paxos.security.anonymous_credentials import NO_CERTIFICATE_MESSAGE, AnonymousCredentials
from paxos.transport import (
    FRAME_BYTES_MAX,
    AuthenticationFailed,
    Channel,
    ChannelClosed,
    FrameInvalid,
    TransportError,
)
from transports import address
from transports.forwarded_for import Forwarders
from transports.framing import HEADER_BYTES_MAX, FrameDecoder, encode_frames
from transports.tls.accept_queue import AcceptQueue
from transports.tls.session import Session
from transports.tls.stream import TlsStream, client_handshake, monitor_listener_certs

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials

CONNECT_TIMEOUT_S = 3.0
"""Timeout for connecting, and separately for the WebSocket upgrade."""

CLOSE_TIMEOUT_S = 1.0
"""Time allowed after ``close`` to flush pending frames, and again for the closing handshake."""

LISTEN_BACKLOG = 1024
"""The listen backlog. It is large because all clients may reconnect at once."""

BATCH_BYTES_MAX = 256 * 1024
"""Pending frames are batched into messages of up to this size. A larger frame is sent alone."""

RECEIVE_WINDOW_BYTES = 256 * 1024
"""A channel stops reading at this many unconsumed bytes, so that TCP applies backpressure."""

READ_BUFFER_BYTES = 64 * 1024
"""The size of one socket read."""

_CLOSE_MESSAGE_TOO_BIG = 1009
_HTTP_FORBIDDEN = 403
_FORBIDDEN_TEXT = b"this node lets in no page of that Origin; [serving] origins names those it does"
_HTTP_UPGRADE_REQUIRED = 426
_BAD_REQUEST_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
)
_TLS_REQUIRED_RESPONSE = (
    b"HTTP/1.1 426 Upgrade Required\r\nUpgrade: TLS/1.3\r\nConnection: Upgrade, close\r\n"
    b"Content-Length: 0\r\n\r\n"
)

_UpgradeFunction = Callable[
    [trio.Nursery, trio.abc.Stream], Awaitable[trio_websocket.WebSocketConnection]
]


class WebSocketChannel:
    """One WebSocket connection.

    Args:
        remote: The remote address.
        doorbell: The poller to wake.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    def __init__(self, remote: str, doorbell: Poller, frame_bytes_max: int) -> None:
        self.remote = remote
        """The remote address, or the client address reported by a trusted proxy."""
        self._poller = doorbell
        self._frame_bytes_max = frame_bytes_max
        self._decoder = FrameDecoder(frame_bytes_max, message_bytes_max(frame_bytes_max))
        self._received_frames: list[bytes] = []
        self._received_bytes = 0
        self._send_queue: deque[bytes] = deque()
        """Frames accepted by ``send_nowait`` and not yet put into a message."""
        self._unsent_bytes = 0
        self._partial_bytes = 0
        """Bytes received since the last complete message."""
        self._close_reason = ""
        """Why the channel was closed, or empty while it is open."""
        self._has_invalid_frame = False
        """Whether the channel was closed because of an invalid frame."""
        self._send_ready = trio.Event()
        """Wakes the sender task when there are frames to send or the channel closes."""
        self._consumed_event = trio.Event()
        """Wakes the receiver task when the received frames have been consumed."""
        self._scope = trio.CancelScope()
        """The cancel scope of both tasks. ``close`` sets its deadline."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes of frames that are not yet sent."""
        return self._unsent_bytes

    @property
    def closed(self) -> bool:
        """Whether the channel is closed for sending."""
        return bool(self._close_reason)

    @property
    def held_bytes(self) -> int:
        """Bytes buffered for a partial message; see ``paxos.transport.BufferingChannel``."""
        return max(self._partial_bytes, self._decoder.held_bytes) if self.is_amid_frame else 0

    @property
    def is_amid_frame(self) -> bool:
        """Whether a partial message is larger than one read."""
        return self._partial_bytes > READ_BUFFER_BYTES

    def gather(self, count: int) -> None:
        """Count received bytes, which the library buffers until their message is complete."""
        self._partial_bytes += count
        if self.is_amid_frame:
            self._poller.wake(self)

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``Channel.send_nowait``. The frames are queued for the sender task."""
        if self._close_reason:
            raise ChannelClosed(f"{self.remote}: {self._close_reason}")
        frames = list(frames)
        for frame in frames:
            if len(frame) > self._frame_bytes_max:
                raise ValueError(
                    f"a frame of {len(frame)} bytes; the limit is {self._frame_bytes_max}"
                )
        self._send_queue.extend(frames)
        self._unsent_bytes += sum(map(len, frames))
        self._send_ready.set()

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``."""
        frames = self._received_frames
        if not self._close_reason:
            self._received_frames = []
            self._received_bytes = 0
            self._consumed_event.set()
            return frames
        if not frames:
            kind = FrameInvalid if self._has_invalid_frame else ChannelClosed
            raise kind(f"{self.remote}: {self._close_reason}")
        self._received_frames = []
        self._poller.wake(self)
        return frames

    def close(self) -> None:
        """See ``Channel.close``. Pending frames are flushed for up to ``CLOSE_TIMEOUT_S``."""
        self._received_frames = []
        if not self._close_reason:
            self._close_reason = "closed by this side"
            self._scope.deadline = trio.current_time() + CLOSE_TIMEOUT_S
            self._send_ready.set()

    async def run(self, connection: trio_websocket.WebSocketConnection) -> None:
        """Send and receive frames until either side closes. The transport calls this once."""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._receive, connection, nursery.cancel_scope)
                    await self._send(connection)
                    nursery.cancel_scope.cancel()
        finally:
            self._close("this side stops")
            with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await connection.aclose()

    async def _send(self, connection: trio_websocket.WebSocketConnection) -> None:
        """Send pending frames until the channel is closed and none are left."""
        while True:
            if not self._send_queue:
                if self._close_reason:
                    return
                self._send_ready = trio.Event()
                await self._send_ready.wait()
                continue
            frames = self._next_message()
            try:
                await connection.send_message(encode_frames(frames, self._frame_bytes_max))
            except trio_websocket.ConnectionClosed as error:
                self._close(_describe_error(error))
                return
            self._unsent_bytes -= sum(map(len, frames))

    def _next_message(self) -> list[bytes]:
        frames = [self._send_queue.popleft()]
        size = len(frames[0]) + HEADER_BYTES_MAX
        while self._send_queue:
            size += len(self._send_queue[0]) + HEADER_BYTES_MAX
            if size > BATCH_BYTES_MAX:
                break
            frames.append(self._send_queue.popleft())
        return frames

    async def _receive(
        self, connection: trio_websocket.WebSocketConnection, scope: trio.CancelScope
    ) -> None:
        """Receive messages as fast as their frames are consumed.

        When the connection ends, cancel ``scope``, the scope of the sender and receiver tasks.
        """
        while not self._has_invalid_frame:
            try:
                message = await connection.get_message()
            except trio_websocket.ConnectionClosed as error:
                # trio-websocket reports close code 1009 (message too big) on both sides of the
                # connection. Only the side that received the oversized message closes its own
                # message queue, so ClosedResourceError identifies that side.
                was_closed_locally = isinstance(error.__context__, trio.ClosedResourceError)
                reason = error.reason
                self._has_invalid_frame = (
                    was_closed_locally
                    and reason is not None
                    and reason.code == _CLOSE_MESSAGE_TOO_BIG
                )
                self._close(_describe_error(error))
                scope.cancel()
                return
            self._partial_bytes = 0
            self._decode_message(message)
            while self._received_bytes >= RECEIVE_WINDOW_BYTES:
                self._consumed_event = trio.Event()
                await self._consumed_event.wait()
        scope.cancel()

    def _decode_message(self, message: str | bytes) -> None:
        problem = "expected a binary message, got text"
        if isinstance(message, bytes):
            frames = self._decoder.feed(message)
            problem = self._decoder.error
            if frames and not self._close_reason:
                self._received_frames.extend(frames)
                self._received_bytes += sum(map(len, frames))
                self._poller.wake(self)
        if problem:
            self._has_invalid_frame = True
            self._close(problem)

    def _close(self, reason: str) -> None:
        self._send_queue.clear()
        self._unsent_bytes = 0
        if not self._close_reason:
            self._close_reason = reason
            self._poller.wake(self)


class TlsWebSocketChannel(WebSocketChannel):
    """One WebSocket connection over TLS.

    Args:
        remote: The remote address.
        poller: The poller to wake.
        frame_bytes_max: The maximum size of a sent or received frame.
        session: A session whose handshake is complete.
    """

    def __init__(self, remote: str, poller: Poller, frame_bytes_max: int, session: Session) -> None:
        super().__init__(remote, poller, frame_bytes_max)
        self._session = session
        session.watch(self)

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``."""
        return self._session.authenticate(self, super().receive_nowait())

    def revoke(self, reason: str) -> None:
        """Close the channel because the peer's credentials are invalid, and wake the poller."""
        self._close(reason)
        self._send_ready.set()

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Authenticated``."""
        return self._session.who


class WebSocketTransport:
    """The transport for ``ws://host:port/path``, or for ``wss://`` if it has credentials.

    The path is for routing in reverse proxies. A node accepts any path.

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
        allowed_origins = frozenset(_normalize_origin(each) for each in origins)
        policy = _ListenerPolicy(
            message_bytes_max(frame_bytes_max), allowed_origins, forwarders or Forwarders()
        )
        self._accept_upgrade = partial(_accept, policy)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``. The channel's tasks run in ``nursery``."""
        target, path = address.parse(url, *self.schemes), address.request_path(url)
        tcp_stream = await self._dial(url, target, CONNECT_TIMEOUT_S)
        stream: trio.abc.Stream = tcp_stream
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
            stream = TlsStream(tcp_stream, session)
        channel = self._create_channel(tcp_stream, doorbell, session)
        host = address.host_header(url, target)
        upgrade = partial(_dial, host, path, message_bytes_max(self._frame_bytes_max))
        problem: str = await nursery.start(
            _run_connection, channel, stream, upgrade, trio.CancelScope()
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
    ) -> AsyncGenerator[str, None]:
        if isinstance(self._credentials, AnonymousCredentials):
            raise TransportError(f"{url}: cannot listen: {NO_CERTIFICATE_MESSAGE}")
        path = address.request_path(url)
        listener = await address.bind(url, address.parse(url, *self.schemes), LISTEN_BACKLOG)
        bound_url = address.bound_url(self.schemes[0], listener) + path.removesuffix("/")

        async def on_accept(
            tcp_stream: trio.SocketStream, session: Session | None, release: Callable[[], None]
        ) -> None:
            stream = tcp_stream if session is None else TlsStream(tcp_stream, session)
            async with trio.open_nursery() as nursery:
                channel = self._create_channel(tcp_stream, poller, session)
                # Cancel the upgrade at EOF. Otherwise trio-websocket would keep waiting for the
                # HTTP request of a client that has disconnected.
                upgrade_scope = trio.CancelScope()
                counting_stream = _CountingStream(stream, channel.gather, upgrade_scope.cancel)
                upgrade = partial(self._accept_upgrade, channel)
                problem = await nursery.start(
                    _run_connection, channel, counting_stream, upgrade, upgrade_scope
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
                nursery.start_soon(monitor_listener_certs, self._credentials, bound_url)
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


class _CountingStream(trio.abc.Stream):
    """A stream that reports received bytes, because the library reports only whole messages.

    Args:
        stream: The underlying stream.
        on_read: Called with the size of each read.
        on_eof: Called when the remote side has stopped sending.
    """

    def __init__(
        self, stream: trio.abc.Stream, on_read: Callable[[int], None], on_eof: Callable[[], None]
    ) -> None:
        self._stream = stream
        self._on_eof = on_eof
        self._on_read = on_read

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """See ``trio.abc.ReceiveStream``."""
        data = await self._stream.receive_some(max_bytes)
        self._on_read(len(data))
        if not data:
            self._on_eof()
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See ``trio.abc.SendStream``."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        """See ``trio.abc.SendStream``."""
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """See ``trio.abc.AsyncResource``."""
        await self._stream.aclose()


def message_bytes_max(frame_bytes_max: int) -> int:
    """Return the maximum message size for a given maximum frame size."""
    return max(frame_bytes_max + HEADER_BYTES_MAX, BATCH_BYTES_MAX)


async def _run_connection(
    channel: WebSocketChannel,
    stream: trio.abc.Stream,
    upgrade: _UpgradeFunction,
    upgrade_scope: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[str],
) -> None:
    """Upgrade a connection to WebSocket, run its channel, and close the connection.

    The value passed to ``task_status.started`` is the upgrade error, or "" on success.
    """
    errors: list[str] = []
    try:
        async with trio.open_nursery() as nursery:
            reader_nursery: trio.Nursery = await nursery.start(
                _isolate_reader, errors, upgrade_scope
            )
            # The closing handshake needs the library's reader task, even after cancellation.
            reader_nursery.cancel_scope.shield = True
            try:
                connection = await _try_upgrade(
                    reader_nursery, stream, upgrade, errors, upgrade_scope
                )
                task_status.started("; ".join(errors))
                if connection is not None:
                    await channel.run(connection)
            finally:
                reader_nursery.cancel_scope.cancel()
                nursery.cancel_scope.cancel()
    finally:
        await trio.aclose_forcefully(stream)


async def _isolate_reader(
    errors: list[str],
    upgrade_scope: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[trio.Nursery],
) -> None:
    """Provide a nursery that catches any exception from trio-websocket's reader task.

    Malformed input must close only its own connection. After such an exception, a pending upgrade
    is canceled, since it would never finish. An established channel ends because its message queue
    closes.
    """
    try:
        async with trio.open_nursery() as nursery:
            task_status.started(nursery)
            await trio.sleep_forever()
    except Exception as error:  # noqa: BLE001 - recorded as the reason for closing
        causes = error.exceptions if isinstance(error, ExceptionGroup) else [error]
        errors.extend(_describe_error(cause) for cause in causes)
        upgrade_scope.cancel()


async def _try_upgrade(
    reader_nursery: trio.Nursery,
    stream: trio.abc.Stream,
    upgrade: _UpgradeFunction,
    errors: list[str],
    scope: trio.CancelScope,
) -> trio_websocket.WebSocketConnection | None:
    """Return the upgraded connection, or None after appending the reason to ``errors``."""
    scope.deadline = trio.current_time() + CONNECT_TIMEOUT_S
    try:
        with scope:
            return await upgrade(reader_nursery, stream)
    except (trio_websocket.HandshakeError, trio_websocket.ConnectionClosed) as error:
        errors.append(_describe_error(error))
    if not errors:
        errors.append(f"no WebSocket handshake within {CONNECT_TIMEOUT_S:g} s")
    return None


async def _dial(
    host: str, path: str, bytes_max: int, reader_nursery: trio.Nursery, stream: trio.SocketStream
) -> trio_websocket.WebSocketConnection:
    return await trio_websocket.wrap_client_stream(
        reader_nursery,
        stream,
        host,
        path,
        message_queue_size=1,
        max_message_size=bytes_max,
        receive_buffer_size=READ_BUFFER_BYTES,
    )


class _ListenerPolicy(NamedTuple):
    """The rules that a listener applies to inbound connections."""

    message_bytes_max: int
    origins: frozenset[str]
    trusted_proxies: Forwarders


async def _accept(
    policy: _ListenerPolicy,
    channel: WebSocketChannel,
    reader_nursery: trio.Nursery,
    stream: trio.abc.Stream,
) -> trio_websocket.WebSocketConnection:
    request = await trio_websocket.wrap_server_stream(
        reader_nursery,
        stream,
        message_queue_size=1,
        max_message_size=policy.message_bytes_max,
        receive_buffer_size=READ_BUFFER_BYTES,
    )
    headers = [(name.lower(), value.decode("latin-1")) for name, value in request.headers]
    for name, value in headers:
        if name == b"origin" and _normalize_origin(value) not in policy.origins:
            await request.reject(_HTTP_FORBIDDEN, body=_FORBIDDEN_TEXT)
            raise trio_websocket.ConnectionRejected(_HTTP_FORBIDDEN, (), _FORBIDDEN_TEXT)
    forwarded_hosts = [value for name, value in headers if name == b"x-forwarded-for"]
    channel.remote = policy.trusted_proxies.origin(channel.remote, forwarded_hosts)
    return await request.accept()


def _normalize_origin(text: str) -> str:
    return text.strip().rstrip("/").lower()


def _describe_error(error: Exception) -> str:
    if isinstance(error, trio_websocket.ConnectionRejected):
        hint = "no paxos node listens there"
        if error.status_code == _HTTP_UPGRADE_REQUIRED:
            hint = "the server may require TLS; try wss://"
        if error.status_code == _HTTP_FORBIDDEN and error.body == _FORBIDDEN_TEXT:
            hint = _FORBIDDEN_TEXT.decode()
        return f"refused with HTTP status {error.status_code}: {hint}"
    if isinstance(error, trio_websocket.ConnectionClosed):
        reason = error.reason
        return f"closed with {reason.code} {reason.reason or reason.name}" if reason else "closed"
    return (
        str(error)
        if isinstance(error, AuthenticationFailed)
        else f"{type(error).__name__}: {error}"
    )
