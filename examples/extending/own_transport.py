"""A transport over trio byte streams, and a cluster that uses it.

It uses TCP. For another kind of stream, change ``connect`` and ``listen``.
"""

import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import trio

import paxos
import transports
from paxos.net.poller import Poller
from paxos.testing.processes import free_base_port
from paxos.transport import FRAME_BYTES_MAX, Channel, ChannelClosed, FrameInvalid, TransportError


class StreamChannel:
    """Length-prefixed frames. Two tasks move the bytes, so no method blocks."""

    def __init__(self, stream: trio.abc.Stream, remote: str, poller: Poller, limit: int) -> None:
        self.remote, self.unsent_bytes, self.closed = remote, 0, False
        self._stream, self._poller, self._limit = stream, poller, limit
        self._outbox = bytearray()
        self._inbox: list[bytes] = []
        self._has_output, self._was_read = trio.Event(), trio.Event()
        self._error = ChannelClosed(f"{remote}: the connection is closed")
        self._running = trio.CancelScope()

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        if self.closed:
            raise ChannelClosed(str(self._error))
        frames = list(frames)
        if any(len(frame) > self._limit for frame in frames):
            raise ValueError(f"a frame may have at most {self._limit} bytes")
        for frame in frames:
            self._outbox += len(frame).to_bytes(4) + frame
            self.unsent_bytes += 4 + len(frame)
        self._has_output.set()

    def receive_nowait(self) -> list[bytes]:
        frames, self._inbox = self._inbox, []
        self._was_read.set()
        if self.closed and not frames:
            raise self._error
        if self.closed:
            self._poller.wake(self)  # the next call reports the error
        return frames

    def close(self) -> None:
        self.closed, self.unsent_bytes, self._inbox = True, 0, []
        self._running.cancel()

    async def run(self) -> None:
        with self._running:
            try:
                async with self._stream, trio.open_nursery() as nursery:
                    nursery.start_soon(self._write)
                    await self._read()
                    nursery.cancel_scope.cancel()
            except* trio.BrokenResourceError:
                self._error = ChannelClosed(f"{self.remote}: the connection broke")
            self.closed, self.unsent_bytes = True, 0
            self._poller.wake(self)

    async def _write(self) -> None:
        while True:
            await self._has_output.wait()
            data, self._outbox, self._has_output = self._outbox, bytearray(), trio.Event()
            await self._stream.send_all(data)
            self.unsent_bytes -= len(data)

    async def _read(self) -> None:
        data = bytearray()
        async for more in self._stream:
            data += more
            while len(data) >= 4:
                size = int.from_bytes(data[:4])
                if size > self._limit:
                    self._error = FrameInvalid(f"{self.remote}: a frame of {size} bytes")
                    return
                if len(data) < 4 + size:
                    break
                self._inbox.append(bytes(data[4 : 4 + size]))
                del data[: 4 + size]
            if self._inbox:
                self._was_read = trio.Event()
                self._poller.wake(self)
                await self._was_read.wait()  # backpressure: read no more than the node takes


class StreamTransport:
    schemes: tuple[str, ...] = ("stream",)

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._limit = frame_bytes_max

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        try:
            stream = await trio.open_tcp_stream(*host_and_port(url))
        except OSError as error:
            raise TransportError(f"{url}: cannot connect: {error}") from error
        channel = StreamChannel(stream, url, doorbell, self._limit)
        nursery.start_soon(channel.run)
        return channel

    @asynccontextmanager
    async def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AsyncIterator[str]:
        async def serve(stream: trio.SocketStream) -> None:
            channel = StreamChannel(stream, f"a client of {url}", doorbell, self._limit)
            accept(channel)
            await channel.run()

        host, port = host_and_port(url)
        try:
            listeners = await trio.open_tcp_listeners(port, host=host)
        except OSError as error:
            raise TransportError(f"{url}: cannot listen: {error}") from error
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, serve, listeners)
            yield f"stream://{host}:{listeners[0].socket.getsockname()[1]}"
            nursery.cancel_scope.cancel()


def host_and_port(url: str) -> tuple[str, int]:
    host, _, port = urlsplit(url).netloc.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65535:
        raise TransportError(f"{url}: expected stream://HOST:PORT")
    return host, int(port)


async def main(directory: str) -> None:
    transports.register(StreamTransport, "stream")
    port = free_base_port(3)
    peers = [f"stream://127.0.0.1:{port + index}" for index in range(3)]
    opened, nodes = trio.open_memory_channel[paxos.Node](3)

    async def run_node(index: int) -> None:
        data = f"{directory}/{index}"
        async with paxos.open_node(data=data, url=peers[index], peers=peers) as node:
            await opened.send(node)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for index in range(3):  # concurrently, because a new cluster waits for all of its peers
            nursery.start_soon(run_node, index)
        first, _, last = [await nodes.receive() for _ in peers]
        await first.client.config.put("greeting", "hello")
        print((await last.client.config.get("greeting")).value)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(main, temporary)
