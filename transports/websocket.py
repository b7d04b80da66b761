"""WebSocket: frames as binary messages, for networks that let nothing but HTTP through.

Owns its connections, and one pair of tasks per connection, because trio-websocket offers nothing
that does not block. Costs several times what TCP does: for edges and clients,
not between replicas of one data centre. A message carries one or more whole frames, wrapped as on
a stream. Whatever a stranger's bytes make the library raise ends that connection and no other.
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

from paxos.security.anonymous_credentials import NO_CERTIFICATES, AnonymousCredentials
from paxos.transport import (
    FRAME_BYTES_MAX,
    Channel,
    ChannelClosed,
    FrameInvalid,
    TransportError,
    Unproven,
)
from transports import address
from transports.forwarded_for import Forwarders
from transports.framing import HEADER_BYTES_MAX, FrameCutter, wrap
from transports.tls.accept_queue import AcceptQueue
from transports.tls.session import Session
from transports.tls.stream import TlsStream, introduce, watch_certificates

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials

CONNECT_TIMEOUT_S = 3.0
"""For the connection, and again for the upgrade to WebSocket."""

CLOSE_TIMEOUT_S = 1.0
"""What was sent before ``close`` has this long to leave, and as long again for a farewell."""

BACKLOG = 1024
"""Connections the kernel keeps for us: all clients of a node may come back at once."""

MESSAGE_BYTES = 256 * 1024
"""Frames that wait share a message up to this size; a larger frame has one to itself."""

WINDOW_BYTES = 256 * 1024
"""What a channel holds untaken before it stops reading, so that TCP holds the other side back."""

READ_BYTES = 64 * 1024
"""What is read from the socket at once."""

_TOO_BIG = 1009
_FORBIDDEN = 403
_FORBIDDEN_TEXT = b"this node lets in no page of that Origin; [serving] origins names those it does"
_UPGRADE_REQUIRED = 426
_BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
_WANTS_TLS = (
    b"HTTP/1.1 426 Upgrade Required\r\nUpgrade: TLS/1.3\r\nConnection: Upgrade, close\r\n"
    b"Content-Length: 0\r\n\r\n"
)

_Upgrade = Callable[[trio.Nursery, trio.abc.Stream], Awaitable[trio_websocket.WebSocketConnection]]


class WebSocketChannel:
    """One WebSocket connection.

    Args:
        remote: The address at the other end.
        doorbell: Whom to ring.
        frame_bytes_max: The largest frame that is sent or taken.
    """

    def __init__(self, remote: str, doorbell: Poller, frame_bytes_max: int) -> None:
        self.remote = remote
        """The address at the other end; that of who is behind it, if a proxy says so."""
        self._poller = doorbell
        self._frame_bytes_max = frame_bytes_max
        self._cutter = FrameCutter(frame_bytes_max, message_bytes_max(frame_bytes_max))
        self._arrived: list[bytes] = []
        self._arrived_bytes = 0
        self._waiting: deque[bytes] = deque()
        """Frames that ``send_nowait`` took and no message carries yet."""
        self._unsent = 0
        self._gathered = 0
        """Bytes that came since the last whole message."""
        self._why = ""
        """Why it is closed; empty while it is not."""
        self._invalid = False
        """It closed because what came is not a frame."""
        self._changed = trio.Event()
        """Wakes the sending task: there is something to send, or it is closed."""
        self._taken = trio.Event()
        """Wakes the receiving task: there is room again."""
        self._scope = trio.CancelScope()
        """Around both tasks. ``close`` gives it a deadline."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes of frames that have not left yet."""
        return self._unsent

    @property
    def closed(self) -> bool:
        """Whether nothing can be sent any more."""
        return bool(self._why)

    @property
    def held_bytes(self) -> int:
        """What a message that has not arrived whole occupies; see ``paxos.transport.Gathering``."""
        return max(self._gathered, self._cutter.held_bytes) if self.is_amid_frame else 0

    @property
    def is_amid_frame(self) -> bool:
        """Whether a message that is not whole has taken more than one read."""
        return self._gathered > READ_BYTES

    def gather(self, count: int) -> None:
        """Note that bytes have come; the library keeps them until their message is whole."""
        self._gathered += count
        if self.is_amid_frame:
            self._poller.ring(self)

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See the port. A task of the channel's own sends, soon."""
        if self._why:
            raise ChannelClosed(f"{self.remote}: {self._why}")
        frames = list(frames)
        for frame in frames:
            if len(frame) > self._frame_bytes_max:
                raise ValueError(
                    f"a frame of {len(frame)} bytes; the limit is {self._frame_bytes_max}"
                )
        self._waiting.extend(frames)
        self._unsent += sum(map(len, frames))
        self._changed.set()

    def receive_nowait(self) -> list[bytes]:
        """See the port."""
        frames = self._arrived
        if not self._why:
            self._arrived = []
            self._arrived_bytes = 0
            self._taken.set()
            return frames
        if not frames:
            kind = FrameInvalid if self._invalid else ChannelClosed
            raise kind(f"{self.remote}: {self._why}")
        self._arrived = []
        self._poller.ring(self)
        return frames

    def close(self) -> None:
        """See the port. What was sent before has ``CLOSE_TIMEOUT_S`` to leave."""
        self._arrived = []
        if not self._why:
            self._why = "closed by this side"
            self._scope.deadline = trio.current_time() + CLOSE_TIMEOUT_S
            self._changed.set()

    async def run(self, connection: trio_websocket.WebSocketConnection) -> None:
        """Carry frames until either side closes. The transport runs it, once."""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._receive, connection, nursery.cancel_scope)
                    await self._send(connection)
                    nursery.cancel_scope.cancel()
        finally:
            self._end("this side stops")
            with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await connection.aclose()

    async def _send(self, connection: trio_websocket.WebSocketConnection) -> None:
        """Send what waits, until closed and nothing waits."""
        while True:
            if not self._waiting:
                if self._why:
                    return
                self._changed = trio.Event()
                await self._changed.wait()
                continue
            frames = self._next_message()
            try:
                await connection.send_message(wrap(frames, self._frame_bytes_max))
            except trio_websocket.ConnectionClosed as error:
                self._end(_text(error))
                return
            self._unsent -= sum(map(len, frames))

    def _next_message(self) -> list[bytes]:
        frames = [self._waiting.popleft()]
        size = len(frames[0]) + HEADER_BYTES_MAX
        while self._waiting:
            size += len(self._waiting[0]) + HEADER_BYTES_MAX
            if size > MESSAGE_BYTES:
                break
            frames.append(self._waiting.popleft())
        return frames

    async def _receive(
        self, connection: trio_websocket.WebSocketConnection, both: trio.CancelScope
    ) -> None:
        """Take messages as fast as the frames in them are taken; end both tasks at the last."""
        while not self._invalid:
            try:
                message = await connection.get_message()
            except trio_websocket.ConnectionClosed as error:
                # The library says 1009 on both sides. It closes its own end of the queue only
                # where the message came in.
                ours = isinstance(error.__context__, trio.ClosedResourceError)
                reason = error.reason
                self._invalid = ours and reason is not None and reason.code == _TOO_BIG
                self._end(_text(error))
                both.cancel()
                return
            self._gathered = 0
            self._cut(message)
            while self._arrived_bytes >= WINDOW_BYTES:
                self._taken = trio.Event()
                await self._taken.wait()
        both.cancel()

    def _cut(self, message: str | bytes) -> None:
        fault = "text where frames must be"
        if isinstance(message, bytes):
            frames = self._cutter.cut(message)
            fault = self._cutter.fault
            if frames and not self._why:
                self._arrived.extend(frames)
                self._arrived_bytes += sum(map(len, frames))
                self._poller.ring(self)
        if fault:
            self._invalid = True
            self._end(fault)

    def _end(self, why: str) -> None:
        self._waiting.clear()
        self._unsent = 0
        if not self._why:
            self._why = why
            self._poller.ring(self)


class ProvenWebSocketChannel(WebSocketChannel):
    """One encrypted WebSocket connection.

    Args:
        remote: The address at the other end.
        doorbell: Whom to ring.
        frame_bytes_max: The largest frame that is sent or taken.
        session: Its handshake is over.
    """

    def __init__(
        self, remote: str, doorbell: Poller, frame_bytes_max: int, session: Session
    ) -> None:
        super().__init__(remote, doorbell, frame_bytes_max)
        self._session = session
        session.watch(self)

    def receive_nowait(self) -> list[bytes]:
        """See the port."""
        return self._session.believe(self, super().receive_nowait())

    def expel(self, why: str) -> None:
        """End it because the other side's certificate counts no more. It rings."""
        self._end(why)
        self._changed.set()

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Proven``."""
        return self._session.who


class WebSocketTransport:
    """Makes WebSocket channels for ``ws://host:port/path``.

    With credentials it makes encrypted ones, for ``wss://host:port/path``. The path is for proxies:
    a node takes any.

    Args:
        frame_bytes_max: The largest frame that is sent or taken.
        origins: Whose pages may connect, as browsers write it: ``https://console.example``. Any
            page that is open inside the network could talk to a node otherwise (RFC 6455, 10.2).
            Programs, which are no pages, name no origin and are always let in.
        credentials: What this side shows, and how it judges what it is shown.
        forwarders: Whom a node believes for whom they forward.
        dial: Opens the connection below.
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
        allowed = frozenset(_origin(each) for each in origins)
        rules = _Rules(message_bytes_max(frame_bytes_max), allowed, forwarders or Forwarders())
        self._accept_upgrade = partial(_accept, rules)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See the port. The channel's tasks run in ``nursery``."""
        where, path = address.parse(url, *self.schemes), address.path_of(url)
        plain = await self._dial(url, where, CONNECT_TIMEOUT_S)
        stream: trio.abc.Stream = plain
        session = None
        if self._credentials is not None:
            session = Session(self._credentials, listening=False, host=where.host)
            try:
                await introduce(url, plain, session)
            except BaseException as error:
                await trio.aclose_forcefully(plain)
                if isinstance(self._credentials, AnonymousCredentials) and isinstance(
                    error, TransportError
                ):
                    raise TransportError(f"{error}; {NO_CERTIFICATES}") from error
                raise
            stream = TlsStream(plain, session)
        channel = self._channel(plain, doorbell, session)
        host = address.host_header(url, where)
        upgrade = partial(_dial, host, path, message_bytes_max(self._frame_bytes_max))
        fault: str = await nursery.start(_carry, channel, stream, upgrade, trio.CancelScope())
        if fault:
            raise TransportError(f"{url}: cannot connect: {fault}")
        return channel

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See the port. Leaving the context also closes the channels that were accepted."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str, None]:
        if isinstance(self._credentials, AnonymousCredentials):
            raise TransportError(f"{url}: cannot be listened on: {NO_CERTIFICATES}")
        path = address.path_of(url)
        listener = await address.bind(url, address.parse(url, *self.schemes), BACKLOG)
        bound = address.bound_url(self.schemes[0], listener) + path.removesuffix("/")

        async def welcome(
            plain: trio.SocketStream, session: Session | None, leave: Callable[[], None]
        ) -> None:
            stream = plain if session is None else TlsStream(plain, session)
            async with trio.open_nursery() as nursery:
                channel = self._channel(plain, doorbell, session)
                # The library keeps waiting for the request of a client that has disconnected.
                upgrading = trio.CancelScope()
                counted = _Counted(stream, channel.gather, upgrading.cancel)
                upgrade = partial(self._accept_upgrade, channel)
                fault = await nursery.start(_carry, channel, counted, upgrade, upgrading)
                leave()
                if not fault:
                    accept(channel)

        answer = _BAD_REQUEST if self._credentials is None else _WANTS_TLS
        reception = AcceptQueue(self._credentials, answer, welcome)
        async with reception.open(listener), trio.open_nursery() as nursery:
            if self._credentials is not None:
                nursery.start_soon(watch_certificates, self._credentials, bound)
            yield bound
            nursery.cancel_scope.cancel()

    def _channel(
        self, stream: trio.SocketStream, doorbell: Poller, session: Session | None = None
    ) -> WebSocketChannel:
        address.tune(stream.socket)
        remote = address.remote_of(stream.socket)
        if session is None:
            return WebSocketChannel(remote, doorbell, self._frame_bytes_max)
        return ProvenWebSocketChannel(remote, doorbell, self._frame_bytes_max, session)


class _Counted(trio.abc.Stream):
    """A stream that tells how much came: the library tells of whole messages only.

    Args:
        stream: The socket's.
        note: Called with each number of bytes.
        on_eof: Called when the other side has stopped sending.
    """

    def __init__(
        self, stream: trio.abc.Stream, note: Callable[[int], None], on_eof: Callable[[], None]
    ) -> None:
        self._stream = stream
        self._on_eof = on_eof
        self._note = note

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """See trio."""
        data = await self._stream.receive_some(max_bytes)
        self._note(len(data))
        if not data:
            self._on_eof()
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        """See trio."""
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """See trio."""
        await self._stream.aclose()


def message_bytes_max(frame_bytes_max: int) -> int:
    """Return the size of the largest message that carries frames up to a size."""
    return max(frame_bytes_max + HEADER_BYTES_MAX, MESSAGE_BYTES)


async def _carry(
    channel: WebSocketChannel,
    stream: trio.abc.Stream,
    upgrade: _Upgrade,
    upgrading: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[str],
) -> None:
    """Upgrade a connection, run its channel, close it. Started with why it cannot, or ""."""
    faults: list[str] = []
    try:
        async with trio.open_nursery() as nursery:
            library: trio.Nursery = await nursery.start(_contain, faults, upgrading)
            # When all is cancelled at once, the farewell still needs somebody who reads.
            library.cancel_scope.shield = True
            try:
                connection = await _upgraded(library, stream, upgrade, faults, upgrading)
                task_status.started("; ".join(faults))
                if connection is not None:
                    await channel.run(connection)
            finally:
                library.cancel_scope.cancel()
                nursery.cancel_scope.cancel()
    finally:
        await trio.aclose_forcefully(stream)


async def _contain(
    faults: list[str], upgrading: trio.CancelScope, *, task_status: trio.TaskStatus[trio.Nursery]
) -> None:
    """A nursery for the library's own reading task.

    What a stranger's bytes make it raise must end this connection only, whatever it is. An upgrade
    would wait for it in vain; a channel sees its queue close.
    """
    try:
        async with trio.open_nursery() as nursery:
            task_status.started(nursery)
            await trio.sleep_forever()
    except Exception as error:  # noqa: BLE001  see above; kept as the reason why it closed
        causes = error.exceptions if isinstance(error, ExceptionGroup) else [error]
        faults.extend(_text(cause) for cause in causes)
        upgrading.cancel()


async def _upgraded(
    library: trio.Nursery,
    stream: trio.abc.Stream,
    upgrade: _Upgrade,
    faults: list[str],
    scope: trio.CancelScope,
) -> trio_websocket.WebSocketConnection | None:
    """Return the connection, or None with the reason added to ``faults``."""
    scope.deadline = trio.current_time() + CONNECT_TIMEOUT_S
    try:
        with scope:
            return await upgrade(library, stream)
    except (trio_websocket.HandshakeError, trio_websocket.ConnectionClosed) as error:
        faults.append(_text(error))
    if not faults:
        faults.append(f"no WebSocket handshake within {CONNECT_TIMEOUT_S:g} s")
    return None


async def _dial(
    host: str, path: str, bytes_max: int, library: trio.Nursery, stream: trio.SocketStream
) -> trio_websocket.WebSocketConnection:
    return await trio_websocket.wrap_client_stream(
        library,
        stream,
        host,
        path,
        message_queue_size=1,
        max_message_size=bytes_max,
        receive_buffer_size=READ_BYTES,
    )


class _Rules(NamedTuple):
    """What a node asks of who connects."""

    message_bytes_max: int
    origins: frozenset[str]
    forwarders: Forwarders


async def _accept(
    rules: _Rules, channel: WebSocketChannel, library: trio.Nursery, stream: trio.abc.Stream
) -> trio_websocket.WebSocketConnection:
    request = await trio_websocket.wrap_server_stream(
        library,
        stream,
        message_queue_size=1,
        max_message_size=rules.message_bytes_max,
        receive_buffer_size=READ_BYTES,
    )
    headers = [(name.lower(), value.decode("latin-1")) for name, value in request.headers]
    for name, value in headers:
        if name == b"origin" and _origin(value) not in rules.origins:
            await request.reject(_FORBIDDEN, body=_FORBIDDEN_TEXT)
            raise trio_websocket.ConnectionRejected(_FORBIDDEN, (), _FORBIDDEN_TEXT)
    forwarded = [value for name, value in headers if name == b"x-forwarded-for"]
    channel.remote = rules.forwarders.origin(channel.remote, forwarded)
    return await request.accept()


def _origin(text: str) -> str:
    return text.strip().rstrip("/").lower()


def _text(error: Exception) -> str:
    if isinstance(error, trio_websocket.ConnectionRejected):
        why = "no paxos node listens there"
        if error.status_code == _UPGRADE_REQUIRED:
            why = "it may speak TLS only: then its url is wss://"
        if error.status_code == _FORBIDDEN and error.body == _FORBIDDEN_TEXT:
            why = _FORBIDDEN_TEXT.decode()
        return f"refused with HTTP status {error.status_code}: {why}"
    if isinstance(error, trio_websocket.ConnectionClosed):
        reason = error.reason
        return f"closed with {reason.code} {reason.reason or reason.name}" if reason else "closed"
    return str(error) if isinstance(error, Unproven) else f"{type(error).__name__}: {error}"
