"""A small CONNECT proxy on loopback, for tests."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio

PASSWORD = "correct horse"
LOGIN = base64.b64encode(f"edge-7:{PASSWORD}".encode())


class ConnectProxy:
    """A small CONNECT proxy on loopback. Only it can resolve the nodes' host names."""

    def __init__(self, port: int, places: dict[str, int], answer: bytes) -> None:
        self.url = f"http://edge-7:correct%20horse@127.0.0.1:{port}"
        self.places = places
        self.asked: list[str] = []
        self.answer = answer

    async def serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            head = b""
            while not head.endswith(b"\r\n\r\n"):
                came = await stream.receive_some()
                if not came:
                    return
                head += came
            target = head.split(b" ")[1].decode()
            self.asked.append(target)
            if b"proxy-authorization: basic " + LOGIN.lower() not in head.lower():
                await stream.send_all(b"HTTP/1.1 407 Who are you?\r\nContent-Length: 0\r\n\r\n")
                return
            is_accepted = self.answer.startswith(b"HTTP/1.1 200")
            if is_accepted and target not in self.places:  # a node that has yet to start
                await stream.send_all(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n")
                return
            await stream.send_all(self.answer)
            if not is_accepted:
                return
            beyond = await trio.open_tcp_stream("127.0.0.1", self.places[target])
            async with beyond, trio.open_nursery() as nursery:
                nursery.start_soon(_carry, stream, beyond)
                nursery.start_soon(_carry, beyond, stream)


async def _carry(source: trio.SocketStream, sink: trio.SocketStream) -> None:
    try:
        async for data in source:
            await sink.send_all(data)
        await sink.send_eof()
    except trio.BrokenResourceError, trio.ClosedResourceError:
        pass  # one side has disconnected


@asynccontextmanager
async def connect_proxy(
    places: dict[str, int], answer: bytes = b"HTTP/1.1 200 Go on\r\n\r\n"
) -> AsyncIterator[ConnectProxy]:
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        proxy = ConnectProxy(listener.socket.getsockname()[1], places, answer)
        nursery.start_soon(partial(trio.serve_listeners, proxy.serve, [listener]))
        yield proxy
        nursery.cancel_scope.cancel()
