"""Conformance of every listener: a client that misbehaves ends only its own connection.

The listener runs in the test's own trio run, so an exception that would end its process fails the
test. Each misbehavior is tried at each layer: on the bare socket, inside TLS, and behind the HTTP
request that opens a WebSocket or a relay tunnel.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest
import trio
from structlog.testing import capture_logs

from tests.runtime.sized import MB
from tests.transports.listeners import LISTENERS, Listener, reset

GONE = (trio.BrokenResourceError, trio.ClosedResourceError)

JUNK = [
    b"\0",
    b"\r\n\r\n",
    b"\x16\x03\x01\x00\x05hello",
    b"\xc4\x05hello",
    b"\x81\x82\0\0\0\0\xff\xfe",
    b"GET / HTTP/1.0\r\n\r\n",
    b"HEAD /\xff HTTP/1.1\r\n\r\n",
    b"GET / HTTP/1.1\r\nHost: \xff\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: here\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n",
    b"CONNECT nowhere.invalid:1 HTTP/1.1\r\nHost: here\r\n\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    Random(1).randbytes(5000),
]

OVERSIZED = [
    b"\xc6\xff\xff\xff\xff",  # the header of a frame
    b"\x82\xff" + (2**40).to_bytes(8) + bytes(4),  # of a WebSocket message
    b"GET / HTTP/1.1\r\nCookie: ",
]


@dataclass
class Connection:
    """A connection at one layer, and what a well-behaved client would send next."""

    socket: trio.SocketStream
    stream: trio.abc.Stream
    expected: bytes

    async def send(self, data: bytes) -> None:
        with contextlib.suppress(*GONE):  # the listener may close it at any time
            await self.stream.send_all(data)

    async def drain(self) -> None:
        """Stop sending, and wait until the listener has closed its side."""
        with contextlib.suppress(*GONE):
            await self.socket.send_eof()
            while await self.socket.receive_some():
                pass


Connect = Callable[[], Awaitable[Connection]]


async def connect_and_close(listener: Listener, connect: Connect) -> None:
    await (await connect()).drain()
    await (await connect()).socket.aclose()


async def connect_and_reset(listener: Listener, connect: Connect) -> None:
    reset((await connect()).socket)
    connection = await connect()
    await connection.send(connection.expected)
    reset(connection.socket)


async def half_a_request(listener: Listener, connect: Connect) -> None:
    closed, broken, silent = [await connect() for _ in range(3)]
    for each in (closed, broken, silent):
        await each.send(each.expected[: len(each.expected) // 2])
    await closed.drain()
    reset(broken.socket)


async def junk(listener: Listener, connect: Connect) -> None:
    for data in JUNK:
        connection = await connect()
        await connection.send(data)
        await connection.drain()


async def slow_reader(listener: Listener, connect: Connect) -> None:
    connection = await connect()
    await connection.send(listener.request(*[MB] * 30))
    await connection.stream.receive_some(1)


async def oversized_request(listener: Listener, connect: Connect) -> None:
    for start in OVERSIZED:
        connection = await connect()
        await connection.send(start + b"x" * 9 * MB)
        await connection.drain()


async def oversized_answer(listener: Listener, connect: Connect) -> None:
    connection = await connect()
    await connection.send(listener.request(9 * MB))
    received = b""
    while not received or (listener.has_sized_answers and b"result too large" not in received):
        data = await connection.stream.receive_some()
        assert data, "the connection ended without an answer"
        received += data


MISBEHAVIORS = [
    connect_and_close,
    connect_and_reset,
    half_a_request,
    junk,
    slow_reader,
    oversized_request,
    oversized_answer,
]
NEED_ANSWERS = (slow_reader, oversized_answer)
"""These make sense only at the top layer, where requests are answered."""


def layers(listener: Listener, opened: contextlib.ExitStack) -> list[Connect]:
    """Return a way to connect for each layer of a listener's protocol, the lowest first."""
    first = listener.preamble or listener.request(1)

    async def bare() -> Connection:
        socket = await listener.connect()
        opened.enter_context(socket.socket)
        return Connection(socket, socket, first)

    async def inside_tls() -> Connection:
        connection = await bare()
        if listener.tls is not None:
            connection.stream = trio.SSLStream(connection.socket, listener.tls)
            await connection.stream.do_handshake()
        return connection

    async def behind_preamble() -> Connection:
        connection = await inside_tls()
        await connection.stream.send_all(listener.preamble)
        assert (await connection.stream.receive_some())[9:12] in (b"101", b"200")
        connection.expected = listener.request(1)
        return connection

    return [bare, *[inside_tls] * bool(listener.tls), *[behind_preamble] * bool(listener.preamble)]


@pytest.mark.slow
@pytest.mark.parametrize("misbehave", MISBEHAVIORS)
@pytest.mark.parametrize("kind", LISTENERS)
async def test_listener_still_serves_after_a_client_misbehaves(
    kind: str,
    misbehave: Callable[[Listener, Connect], Awaitable[None]],
    short_path: Path,
) -> None:
    with capture_logs() as logs:
        async with LISTENERS[kind](short_path) as listener:
            with contextlib.ExitStack() as opened:
                connects = layers(listener, opened)
                for connect in connects[-1:] if misbehave in NEED_ANSWERS else connects:
                    await misbehave(listener, connect)
                    await listener.serves()  # while silent and slow connections are open
            await listener.serves()
    assert [line for line in logs if line["log_level"] == "error"] == []
