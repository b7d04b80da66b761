"""The channel of one WebSocket connection."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import trio
import trio_websocket

from paxos.transport import ChannelClosed, FrameInvalid
from transports.framing import FrameDecoder
from transports.tls.stream import TlsStream
from transports.websocket.handshake import READ_BUFFER_BYTES, describe_error
from transports.websocket.sender import MessageSender, message_bytes_max
from transports.websocket.stream import BufferedStream

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from transports.tls.session import Session

CLOSE_TIMEOUT_S = 1.0
"""Time allowed after ``close`` to flush pending frames, and again for the closing handshake."""

RECEIVE_WINDOW_BYTES = 256 * 1024
"""A channel stops reading at this many unconsumed bytes, so that TCP applies backpressure."""

_CLOSE_MESSAGE_TOO_BIG = 1009


class WebSocketChannel:
    """One WebSocket connection. The transport calls ``attach`` and then ``run``.

    Args:
        remote: The remote address.
        doorbell: The poller to wake.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    _stream: BufferedStream
    _stream_session: Session | None

    def __init__(self, remote: str, doorbell: Poller, frame_bytes_max: int) -> None:
        self.remote = remote
        """The remote address, or the client address reported by a trusted proxy."""
        self._poller = doorbell
        self._frame_bytes_max = frame_bytes_max
        self._decoder = FrameDecoder(frame_bytes_max, message_bytes_max(frame_bytes_max))
        self._received_frames: list[bytes] = []
        self._received_bytes = 0
        self._sender: MessageSender | None = None
        """None until the upgrade is complete."""
        self._early_frames: list[bytes] = []
        """Frames that were sent before that, such as a token."""
        self._close_reason = ""
        """Why the channel was closed, or empty while it is open."""
        self._has_invalid_frame = False
        """Whether the channel was closed because of an invalid frame."""
        self._consumed_event = trio.Event()
        """Wakes the receiver task when the received frames have been consumed."""
        self._scope = trio.CancelScope()
        """The cancel scope of both tasks. ``close`` sets its deadline."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes that are not yet sent."""
        return 0 if self._sender is None else self._sender.unsent_bytes

    @property
    def closed(self) -> bool:
        """Whether the channel is closed for sending."""
        return bool(self._close_reason)

    @property
    def held_bytes(self) -> int:
        """Bytes buffered for a partial message; see ``paxos.transport.BufferingChannel``."""
        # Up to one read is not reported: it may be pings, which must not start the frame timeout.
        partial_bytes = self._stream.partial_bytes
        library_bytes = partial_bytes if partial_bytes > READ_BUFFER_BYTES else 0
        return library_bytes + self._decoder.held_bytes

    @property
    def is_amid_frame(self) -> bool:
        """Whether bytes have arrived since the last complete message, or it ended in a frame."""
        return self._stream.partial_bytes > 0 or self._decoder.is_amid_frame

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``Channel.send_nowait``. The frames are queued for the sender task."""
        if self._close_reason:
            raise ChannelClosed(f"{self.remote}: {self._close_reason}")
        if self._sender is None:
            self._early_frames.extend(frames)
        else:
            self._sender.send(frames)

    def send_from_standby(self, frames: Iterable[bytes]) -> bool:
        """See ``paxos.transport.StandbyChannel``."""
        if self._sender is not None:
            self._sender.send_from_standby(() if self._close_reason else frames)
        return not (self._close_reason or self._stream.is_broken)

    def abort(self) -> None:
        """See ``paxos.transport.StandbyChannel``. It skips the closing handshake."""
        self._stream.abort()
        self.close()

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
            if self._sender is not None:
                self._sender.finish()

    def attach(self, tcp_stream: trio.SocketStream, session: Session | None) -> trio.abc.Stream:
        """Take over a TCP connection, and return the stream that the library must use."""
        self._stream = BufferedStream(tcp_stream, self._report_partial_read)
        self._stream_session = session
        return self._stream if session is None else TlsStream(self._stream, session)

    async def run(self, connection: trio_websocket.WebSocketConnection) -> None:
        """Send and receive frames until either side closes."""
        self._stream.partial_bytes = 0  # the HTTP upgrade is not part of a message
        self._sender = MessageSender(
            connection, self._stream, self._stream_session, self._frame_bytes_max
        )
        if self._close_reason:  # the peer's certificate was revoked during the upgrade
            self._sender.finish()
        elif self._early_frames:
            self._sender.send(self._early_frames)
        self._early_frames = []
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._receive, connection, nursery.cancel_scope)
                    await self._sender.run()
                    nursery.cancel_scope.cancel()
        finally:
            self._close("this side stops")
            with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await connection.aclose()

    def _report_partial_read(self) -> None:
        if self._sender is not None and not self._close_reason:
            self._poller.wake(self)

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
                self._close(describe_error(error))
                scope.cancel()
                return
            self._stream.partial_bytes = 0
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
            if not self._close_reason:
                self._received_frames.extend(frames)
                self._received_bytes += sum(map(len, frames))
                self._poller.wake(self)
        if problem:
            self._has_invalid_frame = True
            self._close(problem)

    def _close(self, reason: str) -> None:
        if self._sender is not None:
            self._sender.discard()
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
        if not self._session.awaits_first_frame:
            self._close(reason)

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Authenticated``."""
        return self._session.who
