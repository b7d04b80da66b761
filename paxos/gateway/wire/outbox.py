"""The send queue of a connection.

One task writes to the socket. Responses that become ready in the same turn of the event loop share
one write, and a canceled handler cannot leave half a frame behind.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from trio.lowlevel import ParkingLot


class Outbox:
    """Bytes that wait to be written to a stream."""

    def __init__(self, stream: trio.abc.SendStream) -> None:
        self._stream = stream
        self._parts: list[bytes] = []
        self._send_waiters = ParkingLot()
        self._drain_waiters = ParkingLot()
        self.size = 0
        """The number of bytes that are queued or being written."""

    def put(self, data: bytes) -> None:
        """Queue bytes. The caller limits `size`."""
        if data:
            if not self._parts:
                self._send_waiters.unpark_all()
            self._parts.append(data)
            self.size += len(data)

    async def drain(self, size: int = 0) -> None:
        """Wait until at most `size` bytes are unsent."""
        while self.size > size:
            await self._drain_waiters.park()

    async def run(self, on_sent: Callable[[], None] = lambda: None) -> None:
        """Write until canceled, and call `on_sent` after each write."""
        while True:
            while not self._parts:
                await self._send_waiters.park()
            size = self.size
            await self._stream.send_all(self._pop_all())
            self.size -= size
            on_sent()
            self._drain_waiters.unpark_all()

    def _pop_all(self) -> bytes:
        parts, self._parts = self._parts, []
        return b"".join(parts)
