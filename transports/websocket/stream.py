"""The byte stream under a WebSocket, with a send buffer that can be written without blocking.

The library's writes and the channel's messages share this buffer, and each is appended whole. A
pong can therefore never land in the middle of a large message, and TLS records stay in order.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections import deque
from collections.abc import Callable

import trio


class BufferedStream(trio.abc.Stream):
    """A TCP stream with a send buffer, which also reports reads that complete no message.

    ``write``, ``flush`` and ``abort`` need no event loop, so the standby thread can call them.

    Args:
        stream: The connection. For ``wss://``, it carries ciphertext.
        on_partial_read: Called when the library has processed a read that completed no message.
    """

    def __init__(self, stream: trio.SocketStream, on_partial_read: Callable[[], None]) -> None:
        self.partial_bytes = 0
        """Bytes received since the last complete message. The receiver of messages resets it."""
        self._stream = stream
        self._on_partial_read = on_partial_read
        self._last_read_bytes = 0
        self._send_buffer: deque[memoryview] = deque()
        self._written_bytes = 0
        self._sent_bytes = 0
        self.is_broken = False
        """Whether sending has ended."""
        self._drain_lock = trio.Lock()  # only one task may wait for a socket to become writable

    @property
    def unsent_bytes(self) -> int:
        """Bytes in the send buffer."""
        return self._written_bytes - self._sent_bytes

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append ``data`` to the send buffer. After ``abort``, discard it."""
        if not self.is_broken:
            self._send_buffer.append(memoryview(bytes(data)))
            self._written_bytes += len(data)

    def flush(self) -> bool:
        """Send as much as possible without blocking. Return whether the send buffer is empty."""
        while self._send_buffer:
            try:
                # A trio socket has no synchronous `send`.
                sent = os.write(self._stream.socket.fileno(), self._send_buffer[0])
            except BlockingIOError:
                return False
            except OSError:
                self.abort()
                break
            self._sent_bytes += sent
            if sent < len(self._send_buffer[0]):
                self._send_buffer[0] = self._send_buffer[0][sent:]
            else:
                self._send_buffer.popleft()
        return True

    def abort(self) -> None:
        """Stop sending after an error.

        The reader reports the end of the connection, after the data that has already arrived. That
        data may say why the remote side has closed.
        """
        self._discard()
        with contextlib.suppress(OSError):  # the connection has already ended
            self._stream.socket.shutdown(socket.SHUT_RDWR)

    async def drain(self) -> None:
        """Wait until the data written so far is sent or discarded."""
        end = self._written_bytes
        async with self._drain_lock:
            while not self.flush() and self._sent_bytes < end:
                with contextlib.suppress(trio.ClosedResourceError):  # `aclose` emptied the buffer
                    await self._stream.socket.wait_writable()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See ``trio.abc.SendStream``."""
        self.write(data)  # before any checkpoint, or a later TLS record could overtake this one
        await self.drain()
        if self.is_broken:
            raise trio.BrokenResourceError("the connection has ended")

    async def wait_send_all_might_not_block(self) -> None:
        """See ``trio.abc.SendStream``."""
        await self.drain()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """See ``trio.abc.ReceiveStream``."""
        # The library reads again only after it has processed the previous read. If that completed
        # a message, the receiver task is scheduled, and resets the count during the checkpoint.
        # A message of several reads does not pay for that: one more wake-up at its end is cheaper.
        if 0 < self.partial_bytes <= self._last_read_bytes:
            await trio.lowlevel.checkpoint()
        if self.partial_bytes:
            self._on_partial_read()
        data = await self._stream.receive_some(max_bytes)
        self._last_read_bytes = len(data)
        self.partial_bytes += len(data)
        return data

    async def aclose(self) -> None:
        """Close the connection. Unsent data is lost."""
        self._discard()
        await self._stream.aclose()

    def _discard(self) -> None:
        self.is_broken = True
        self._send_buffer.clear()
        self._sent_bytes = self._written_bytes
