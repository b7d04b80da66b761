"""The WebSocket transport with invalid peers, origin checks and close timeouts."""

from __future__ import annotations

import contextlib
import math
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from urllib.parse import urlsplit

import pytest
import trio
import trio.testing
import trio_websocket
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.net.poller import Poller
from paxos.testing.transport_suite import numbered
from paxos.transport import Channel, ChannelClosed, FrameInvalid, TransportError
from tests.waiting import HANG_GUARD_S, until
from transports import address
from transports.framing import encode_frames
from transports.tls import accept_queue
from transports.websocket import WebSocketTransport, handshake
from transports.websocket import channel as channel_module

UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


class Listening:
    """A transport that listens, and the channels it accepted."""

    def __init__(self, bell: Poller, accepted: list[Channel], url: str) -> None:
        self.bell = bell
        self.accepted = accepted
        self.url = url
        self.port = urlsplit(url).port or 0

    async def channel(self) -> Channel:
        while not self.accepted:
            await self.bell.wait(math.inf)
        return self.accepted.pop()

    async def all(self, channel: Channel) -> tuple[list[bytes], ChannelClosed]:
        frames: list[bytes] = []
        self.bell.wake(channel)
        while True:
            if channel in await self.bell.wait(math.inf):
                try:
                    frames += channel.receive_nowait()
                except ChannelClosed as error:
                    return frames, error

    async def still_serves(self) -> None:
        """Assert that a valid connection can be opened and used."""
        self.accepted.clear()
        async with trio.open_nursery() as nursery:
            near = await WebSocketTransport().connect(self.url, self.bell, nursery)
            near.send_nowait([b"sound"])
            near.close()
            frames, error = await self.all(await self.channel())
            assert frames == [b"sound"]
            assert not isinstance(error, FrameInvalid)


@contextlib.asynccontextmanager
async def listening() -> AsyncGenerator[Listening]:
    accepted: list[Channel] = []
    with Poller() as bell:

        def accept(channel: Channel) -> None:
            accepted.append(channel)
            bell.wake(channel)

        async with WebSocketTransport(10_000).listen("ws://127.0.0.1:0", bell, accept) as url:
            yield Listening(bell, accepted, url)


def in_trio(test: Callable[[Listening], Awaitable[None]]) -> None:
    async def run() -> None:
        with trio.fail_after(HANG_GUARD_S):
            async with listening() as there:
                await test(there)

    trio.run(run)


async def _send_and_leave(port: int, data: bytes) -> None:
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    async with stream:
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.send_all(data)
            await stream.send_eof()
            with trio.move_on_after(0.05):
                async for _ in stream:
                    pass


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x00" * 1_000,
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET /\xff HTTP/1.1\r\nHost: \xff\r\n\r\n",
        b"POST / HTTP/1.0\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"A" * 100_000,
        UPGRADE[:-2],
        UPGRADE.replace(b"13", b"99"),
        UPGRADE,
        UPGRADE + b"\xff" * 100,
        UPGRADE + b"\x82\x05abcde",  # not masked
        UPGRADE + b"\x88\x81\x00\x00\x00\x00\x01",  # a close with half a code
        UPGRADE + b"\x81\x82\x00\x00\x00\x00\xff\xff",  # text that is not UTF-8
    ],
)
def test_listener_keeps_serving_after_invalid_websocket_input(data: bytes) -> None:
    async def test(there: Listening) -> None:
        await _send_and_leave(there.port, data)
        await there.still_serves()

    in_trio(test)


@settings(max_examples=25)
@given(st.booleans(), st.binary(max_size=300))
def test_arbitrary_bytes_never_stop_the_listener(upgraded: bool, data: bytes) -> None:
    async def test(there: Listening) -> None:
        await _send_and_leave(there.port, (UPGRADE if upgraded else b"") + data)
        await there.still_serves()

    in_trio(test)


@pytest.mark.parametrize(
    ("message", "frames"),
    [
        ("text", []),
        (b"\x01", []),
        (encode_frames([b"sound"]) + b"\xc0", [b"sound"]),
        (encode_frames([b"sound", b"x" * 10_001]), [b"sound"]),
        (b"x" * 1_000_000, []),
    ],
)
def test_invalid_message_closes_the_channel_with_frame_invalid(
    message: str | bytes, frames: list[bytes]
) -> None:
    async def test(there: Listening) -> None:
        stream = await trio.open_tcp_stream("127.0.0.1", there.port)
        async with stream, trio.open_nursery() as nursery:
            stranger = await trio_websocket.wrap_client_stream(nursery, stream, "a", "/")
            channel = await there.channel()
            with contextlib.suppress(trio_websocket.ConnectionClosed):
                await stranger.send_message(message)
            taken, error = await there.all(channel)
            assert taken == frames
            assert isinstance(error, FrameInvalid)
            nursery.cancel_scope.cancel()
        await there.still_serves()

    in_trio(test)


@pytest.mark.slow
def test_connection_without_an_http_upgrade_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(accept_queue, "HANDSHAKE_TIMEOUT_S", 0.05)

    async def test(there: Listening) -> None:
        async with await trio.open_tcp_stream("127.0.0.1", there.port) as stranger:
            assert await stranger.receive_some(1) == b""
        assert there.accepted == []

    in_trio(test)


async def status_for(port: int, *headers: tuple[bytes, bytes]) -> int:
    """Return the HTTP status that a handshake with these headers gets; 101 if it is let in."""
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    async with stream:
        lines = b"".join(name + b": " + value + b"\r\n" for name, value in headers)
        await stream.send_all(UPGRADE[:-2] + lines + b"\r\n")
        answer = b""
        while b"\r\n\r\n" not in answer:
            answer += await stream.receive_some()
        return int(answer.split()[1])


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ((), 101),
        (((b"Origin", b"https://evil.example"),), 403),
        (((b"origin", b"null"),), 403),
        (((b"Origin", b""),), 403),
        (((b"Origin", b"https://console.example.evil.example"),), 403),
        (((b"Origin", b"http://console.example"),), 403),
        (((b"Origin", b"https://console.example"), (b"Origin", b"https://evil.example")), 403),
        (((b"Origin", b"https://console.example"),), 101),
        (((b"Origin", b"https://Console.example"),), 101),
    ],
)
def test_origin_header_must_match_the_allowlist(
    headers: tuple[tuple[bytes, bytes], ...], status: int
) -> None:
    async def run() -> None:
        accepted: list[Channel] = []
        transport = WebSocketTransport(origins=["https://console.example/"])
        with trio.fail_after(HANG_GUARD_S), Poller() as bell:
            async with transport.listen("ws://127.0.0.1:0", bell, accepted.append) as url:
                assert await status_for(urlsplit(url).port or 0, *headers) == status
                if status == 101:
                    await until(lambda: accepted)
                assert len(accepted) == (status == 101)

    trio.run(run)


def test_browser_origins_are_rejected_by_default() -> None:
    async def test(there: Listening) -> None:
        assert await status_for(there.port, (b"Origin", b"https://console.example")) == 403
        assert not there.accepted
        await there.still_serves()

    in_trio(test)


def test_dialing_a_plain_http_server_fails_fast_with_its_status(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(handshake, "UPGRADE_TIMEOUT_S", 2 * HANG_GUARD_S)
    text = dial_error(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
    assert "HTTP status 404" in text


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        *((each, "redirects to 'https://db/1/',") for each in (301, 302, 303, 307, 308)),
        (400, "Upgrade and Connection headers"),
        (401, "HTTP authentication"),
        (407, "forward proxy"),
        (429, "limits the rate"),
        (502, "cannot reach the node"),
    ],
)
def test_refusal_by_a_proxy_is_explained(status: int, cause: str) -> None:
    location = b"Location: https://me:secret@db/1/?secret\r\n"
    text = dial_error(b"HTTP/1.1 %d No\r\n%bContent-Length: 0\r\n\r\n" % (status, location))
    assert f"HTTP status {status}" in text
    assert cause in text
    assert "secret" not in text


@pytest.mark.parametrize("target", ["/Node-2/", "/a//b", "/2/?token=Ab%20c&x=1"])
def test_path_and_query_are_requested_as_written(target: str) -> None:
    assert address.parse(f"ws://proxy{target}", "ws") == ("proxy", 80)
    assert address.request_path(f"ws://proxy{target}") == target


@pytest.mark.parametrize("answer", [b"\x00\x01\x02\r\n\r\n", b""])
def test_dialing_a_non_http_server_fails(answer: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handshake, "UPGRADE_TIMEOUT_S", 0.2)
    assert "cannot connect" in dial_error(answer)


def dial_error(answer: bytes) -> str:
    """Dial something that gives this answer to everything; return the error's text."""

    async def serve(stream: trio.SocketStream) -> None:
        await stream.receive_some(10_000)
        if answer:
            await stream.send_all(answer)
        await stream.aclose()

    async def run() -> str:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        url = f"ws://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        with Poller() as bell, trio.fail_after(HANG_GUARD_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.serve_listeners, serve, listeners)
                with pytest.raises(TransportError) as caught:
                    await WebSocketTransport().connect(url, bell, nursery)
                nursery.cancel_scope.cancel()
        assert url in str(caught.value)
        return str(caught.value)

    return trio.run(run)


def test_listener_shutdown_promptly_closes_open_channels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel_module, "CLOSE_TIMEOUT_S", 2 * HANG_GUARD_S)

    async def run() -> None:
        with trio.fail_after(HANG_GUARD_S), Poller() as bell:
            async with trio.open_nursery() as nursery:
                async with listening() as there:
                    near = await WebSocketTransport().connect(there.url, bell, nursery)
                    await there.channel()
                await trio.lowlevel.checkpoint()  # closing is shielded from the hang guard
                while not near.closed:
                    await bell.wait(math.inf)

    trio.run(run)


def test_close_times_out_if_the_peer_does_not_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(channel_module, "CLOSE_TIMEOUT_S", 0.05)

    async def test(there: Listening) -> None:
        with socket.create_connection(("127.0.0.1", there.port)) as deaf:
            deaf.sendall(UPGRADE)
            channel = await there.channel()
            while channel.unsent_bytes < 1_000_000:
                channel.send_nowait([bytes(10_000)] * 1_000)
                await there.bell.wait(trio.current_time() + 0.01)
            channel.close()
            await until(lambda: not channel.unsent_bytes, "the close has timed out")

    in_trio(test)


def test_pong_does_not_split_a_partly_sent_message() -> None:
    async def test(there: Listening) -> None:
        stream = await trio.open_tcp_stream("127.0.0.1", there.port)
        async with stream, trio.open_nursery() as nursery:
            client = await trio_websocket.wrap_client_stream(nursery, stream, "a", "/")
            channel = await there.channel()
            frames: list[bytes] = []
            while channel.unsent_bytes < 1_000_000:
                frames += numbered(100, 10_000)
                channel.send_nowait(frames[-100:])
                await trio.testing.wait_all_tasks_blocked()
            expected, received = encode_frames(frames), bytearray()
            async with trio.open_nursery() as pinging:
                pinging.start_soon(client.ping)
                await trio.testing.wait_all_tasks_blocked()
                while len(received) < len(expected):
                    received += await client.get_message()
            assert received == expected
            nursery.cancel_scope.cancel()

    in_trio(test)


def test_frame_split_over_messages_is_reported_to_the_receive_budget() -> None:
    async def test(there: Listening) -> None:
        stream = await trio.open_tcp_stream("127.0.0.1", there.port)
        async with stream, trio.open_nursery() as nursery:
            client = await trio_websocket.wrap_client_stream(nursery, stream, "a", "/")
            channel = await there.channel()
            await client.send_message(encode_frames([bytes(9_000)])[:5_003])
            while not channel.held_bytes:
                assert await there.bell.wait(math.inf) == [channel]
            assert (channel.held_bytes, channel.is_amid_frame) == (5_000, True)
            nursery.cancel_scope.cancel()

    in_trio(test)
