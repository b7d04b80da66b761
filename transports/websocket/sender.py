"""The sending half of a WebSocket channel, shared by its sender task and the standby thread."""

from __future__ import annotations

import ssl
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING

import trio
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage

from transports.framing import HEADER_BYTES_MAX, encode_frames

if TYPE_CHECKING:
    from trio_websocket import WebSocketConnection

    from transports.tls.session import Session
    from transports.websocket.stream import BufferedStream

BATCH_BYTES_MAX = 32 * 1024
"""Pending frames are batched into messages of up to this size. A larger frame is sent alone.

A proxy may forward only whole messages, so a batch must not join the fragments of a frame again.
"""

RECEIVED_BATCH_BYTES_MAX = 256 * 1024
"""The largest batch that any release sends."""


def message_bytes_max(frame_bytes_max: int) -> int:
    """Return the maximum message size for a given maximum frame size."""
    return max(frame_bytes_max + HEADER_BYTES_MAX, RECEIVED_BATCH_BYTES_MAX)


class MessageSender:
    """Batches frames into messages, and writes them to the stream.

    A message is built only when the stream's buffer is empty. Frames that wait for a slow link are
    thus batched, and a pong waits for at most one message.

    Args:
        connection: The upgraded connection.
        stream: The stream under the connection.
        session: The TLS session, for ``wss://``.
        frame_bytes_max: The maximum frame size.
    """

    def __init__(
        self,
        connection: WebSocketConnection,
        stream: BufferedStream,
        session: Session | None,
        frame_bytes_max: int,
    ) -> None:
        self._connection = connection
        self._stream = stream
        self._session = session
        self._frame_bytes_max = frame_bytes_max
        # No extension is negotiated, so encoding needs none of the library's state.
        side = ConnectionType.CLIENT if connection.is_client else ConnectionType.SERVER
        self._encoder = Connection(side)
        self._queue: deque[bytes] = deque()
        """Frames that are not yet in a message."""
        self._queued_bytes = 0
        self._is_finishing = False
        self._is_discarded = False
        self._send_ready = trio.Event()
        """Wakes ``run`` when there is something to send, or it must return."""
        self._token = trio.lowlevel.current_trio_token()

    @property
    def unsent_bytes(self) -> int:
        """Bytes of queued frames, plus the unsent part of the current message."""
        return 0 if self._is_discarded else self._queued_bytes + self._stream.unsent_bytes

    def send(self, frames: Iterable[bytes]) -> None:
        """Queue ``frames`` for ``run``.

        Sending at once would make a message per call, and messages are costly for the receiver.

        Raises:
            ValueError: A frame exceeds the limit. Nothing was queued.
        """
        self._enqueue(frames)
        self._send_ready.set()

    def send_from_standby(self, frames: Iterable[bytes]) -> None:
        """Queue ``frames``, and do the work of ``run`` while the event loop is blocked."""
        self._enqueue(frames)
        if not self._flush():
            # Unlike the event, the token is thread-safe.
            self._token.run_sync_soon(self._wake, idempotent=True)

    def finish(self) -> None:
        """Make ``run`` return once everything is sent."""
        self._is_finishing = True
        self._send_ready.set()

    def discard(self) -> None:
        """Drop the queued frames, and make ``run`` return after the current message."""
        self._is_discarded = True
        self._clear_queue()
        self.finish()

    async def run(self) -> None:
        """Send whenever the socket becomes writable, until ``finish`` or ``discard``."""
        while True:
            while not self._flush():
                await self._stream.drain()
            if self._is_finishing:
                return
            self._send_ready = trio.Event()
            await self._send_ready.wait()

    def _wake(self) -> None:
        self._send_ready.set()

    def _enqueue(self, frames: Iterable[bytes]) -> None:
        frames = list(frames)
        for frame in frames:
            if len(frame) > self._frame_bytes_max:
                raise ValueError(
                    f"a frame of {len(frame)} bytes; the limit is {self._frame_bytes_max}"
                )
        self._queue.extend(frames)
        self._queued_bytes += sum(map(len, frames))

    def _flush(self) -> bool:
        """Send as much as possible without blocking. Return whether nothing is left."""
        if self._connection.closed:
            self._clear_queue()  # no message may follow the library's Close frame
        while self._stream.flush():
            if not self._queue:
                return True
            payload = encode_frames(self._next_batch(), self._frame_bytes_max)
            data = self._encoder.send(BytesMessage(data=payload))
            try:
                self._stream.write(data if self._session is None else self._session.encrypt(data))
            except ssl.SSLError:
                self._stream.abort()
        return False

    def _next_batch(self) -> list[bytes]:
        frames = [self._queue.popleft()]
        size = len(frames[0]) + HEADER_BYTES_MAX
        while self._queue:
            size += len(self._queue[0]) + HEADER_BYTES_MAX
            if size > BATCH_BYTES_MAX:
                break
            frames.append(self._queue.popleft())
        self._queued_bytes -= sum(map(len, frames))
        return frames

    def _clear_queue(self) -> None:
        self._queue.clear()
        self._queued_bytes = 0
