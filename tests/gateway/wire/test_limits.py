"""The limits of the gateway's port, and its graceful shutdown."""

from __future__ import annotations

import contextlib

import pytest
import trio
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from trio.testing import MockClock, wait_all_tasks_blocked

from paxos.gateway.wire.http2_session import Session
from paxos.gateway.wire.limits import CALL_OVERHEAD_BYTES, Limits
from paxos.gateway.wire.rpc import StatusCode
from tests.gateway.wire.peers import PUT, WATCH, Http2, port, put, request, watch
from tests.waiting import until

OK = (StatusCode.OK, "")
TOO_MANY = (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


@pytest.fixture
def autojump_clock():
    """The clock of the trio run. It does not jump by itself, because the sockets are real."""
    return MockClock()


async def is_closed(socket) -> bool:
    with contextlib.suppress(trio.BrokenResourceError):
        return await socket.receive_some() == b""
    return True


def frame(kind: int, body: bytes, stream: int = 0) -> bytes:
    return len(body).to_bytes(3) + bytes([kind, 0]) + stream.to_bytes(4) + body


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"\xff\xff\xff" + bytes(6), ErrorCodes.FRAME_SIZE_ERROR),
        (frame(1, b"", 9) + frame(9, bytes(16_000), 9) * 3, ErrorCodes.ENHANCE_YOUR_CALM),
        (frame(4, b"") * 100, ErrorCodes.ENHANCE_YOUR_CALM),
        (frame(0, b"x"), ErrorCodes.PROTOCOL_ERROR),
    ],
    ids=["large frame", "endless headers", "SETTINGS flood", "DATA without a stream"],
)
async def test_bad_frames_close_only_their_connection(data, code):
    async with port() as served:
        bad, good = await served.http2(), await served.http2()
        for client in (bad, good):
            stream = client.open(PUT, put(b"wait"))
            await client.ping()
        await bad.socket.send_all(data)
        await bad.closed()
        assert bad.goaway == (stream, code)
        served.toys.release.set()
        assert (await good.answer(stream)).status == OK
        assert served.toys.canceled == 1


async def test_large_headers_are_rejected():
    async with port(header_bytes_max=1000) as served:
        client = await served.http2()
        client.open(PUT, put(), headers={"x": "a" * 1000})
        await client.closed()
        assert client.goaway[1] == ErrorCodes.ENHANCE_YOUR_CALM
        answer = await (await served.http1()).call("/v3/kv/put", b"{}", "X: " + "a" * 1000)
        assert answer.headers[":status"] == "431"
        assert served.toys.calls == []


async def test_stream_limit_counts_open_calls_only():
    async with port(streams_max=20) as served:
        client = await served.http2()
        for _ in range(19):
            client.open(WATCH, watch())
        for _ in range(30):
            assert (await client.call(PUT, put())).status == OK
        assert client.http.remote_settings.max_concurrent_streams == 20
        client.http.remote_settings[SettingCodes.MAX_CONCURRENT_STREAMS] = 99
        client.http.remote_settings.acknowledge()
        client.open(WATCH, watch())
        await client.ping()
        client.open(WATCH, watch())
        await client.closed()
        assert client.goaway[1] == ErrorCodes.PROTOCOL_ERROR


def test_http2_session_releases_finished_streams():
    client, session = Http2(None), Session(Limits())
    for _ in range(100):
        client.http.reset_stream(client.open(PUT, put()))
        session.receive(client.http.data_to_send())
    assert len(session.streams) <= 16


async def test_rapid_resets_start_no_handler_and_pause_only_their_connection():
    async with port(streams_max=10, resets_per_s=0.001) as served:
        bad, good = await served.http2(), await served.http2()
        for _ in range(11):
            bad.http.reset_stream(bad.open(PUT, put()))
        await bad.ping()
        bad.open(PUT, put())
        await bad.flush()
        for _ in range(3):
            assert (await good.call(PUT, put())).status == OK
        assert len(served.toys.calls) == 3


async def test_connection_limit_evicts_connections_that_sent_no_data_first():
    async with port(connections_max=4) as served:
        client = await served.http2()
        await client.ping()
        silent = [await served.connect() for _ in range(6)]
        assert [await is_closed(each) for each in silent[:3]] == [True] * 3
        assert (await client.call(PUT, put())).status == OK


async def test_connection_limit_evicts_the_oldest_connection():
    async with port(connections_max=2) as served:
        clients = []
        for _ in range(3):
            clients.append(await served.http2())
            await clients[-1].ping()
        await clients[0].closed()
        assert [(await each.call(PUT, put())).status for each in clients[1:]] == [OK, OK]


async def test_memory_budget_rejects_calls_until_memory_is_released():
    async with port(buffered_bytes_max=4 * CALL_OVERHEAD_BYTES) as served:
        client = await served.http2()
        assert (
            await client.call(PUT, put(b"a", bytes(4 * CALL_OVERHEAD_BYTES)))
        ).status == TOO_MANY
        streams = [client.open(PUT, put(b"wait")) for _ in range(4)]
        assert (await client.answer(streams.pop())).status == TOO_MANY
        served.toys.release.set()
        assert [(await client.answer(each)).status for each in streams] == [OK] * 3
        for _ in range(10):
            assert (await client.call(PUT, put(b"a", bytes(CALL_OVERHEAD_BYTES)))).status == OK


async def test_memory_budget_is_released_after_each_stream_message():
    async with port(buffered_bytes_max=4 * CALL_OVERHEAD_BYTES) as served:
        client = await served.http2()
        stream = client.open(WATCH, end=False)
        answer = client.answers[stream]
        for _ in range(10):
            answer.body.clear()
            await client.upload(stream, watch(bytes(CALL_OVERHEAD_BYTES)), end=False)
            await client.until(lambda: answer.body or answer.is_complete)
            assert not answer.is_complete


async def test_memory_budget_counts_responses():
    async with port(buffered_bytes_max=150_000) as served:
        answer = await (await served.http2()).call(PUT, put(b"a", bytes(100_000)))
        assert answer.status[0] == StatusCode.UNAVAILABLE and "response dropped" in answer.status[1]


async def test_exhausted_memory_budget_evicts_the_largest_consumer():
    async with port(buffered_bytes_max=200_000) as served:
        hog, other = await served.http2(), await served.http2()
        await hog.upload(hog.open(PUT, end=False), put(b"a", bytes(999_999))[:190_000], end=False)
        await hog.ping()
        assert (await other.call(PUT, put())).status == OK
        await hog.closed()


@pytest.mark.parametrize("sent", [b"", b"PRI * HT"])
async def test_connection_without_a_request_times_out(sent):
    async with port(handshake_timeout_s=0.01) as served:
        socket = await served.connect()
        await socket.send_all(sent)
        assert await is_closed(socket)


async def test_incomplete_request_times_out_but_an_idle_stream_or_connection_does_not(
    autojump_clock,
):
    async with port(request_timeout_s=5) as served:
        idle, client = await served.http1(), await served.http2()
        await idle.call("/v3/kv/put")
        quiet = client.open(WATCH, watch(), end=False)
        streams = client.open(PUT, end=False), client.open(WATCH, watch()[:-1], end=False)
        await client.ping()
        no_head, no_body = await served.http1(), await served.http1()
        await no_head.socket.send_all(request("/v3/kv/put", b"{}")[:20])
        await no_body.socket.send_all(request("/v3/kv/put", b"{}")[:-1])
        await wait_all_tasks_blocked(cushion=0.05)
        autojump_clock.jump(5)
        for stream in streams:
            assert (await client.answer(stream)).status[0] == StatusCode.DEADLINE_EXCEEDED
        assert (await no_head.answer()).headers[":status"] == "408"
        assert (await no_body.answer()).headers[":status"] == "504"
        await wait_all_tasks_blocked(cushion=0.05)
        autojump_clock.jump(5)
        assert await is_closed(no_head.socket) and await is_closed(no_body.socket)
        await client.ping()
        assert not client.answers[quiet].is_complete
        assert (await idle.call("/v3/kv/put")).headers[":status"] == "200"


async def test_shutdown_ends_streams_and_lets_unary_calls_finish():
    async with port(shutdown_timeout_s=999) as served:
        silent, idle = await served.connect(), await served.http1()
        await idle.call("/v3/kv/put")
        client, writer, watcher = await served.http2(), await served.http1(), await served.http1()
        unary, stream = client.open(PUT, put(b"wait")), client.open(WATCH, watch())
        await client.flush()
        await writer.socket.send_all(request("/v3/kv/put", b'{"key":"d2FpdA=="}'))
        await watcher.socket.send_all(request("/v3/watch", b'{"create_request":{}}'))
        await until(lambda: served.toys.waiting == 4)
        served.stop.set()
        assert (await client.answer(stream)).status[0] == StatusCode.UNAVAILABLE
        assert client.goaway == (stream, ErrorCodes.NO_ERROR)
        assert b'"grpc_code":14' in (await watcher.answer()).chunks[-1]
        assert (await client.call(PUT, b"")).reset == ErrorCodes.REFUSED_STREAM
        assert await is_closed(silent) and await is_closed(idle.socket)
        served.toys.release.set()
        assert (await client.answer(unary)).status == OK
        headers = (await writer.answer()).headers
        assert (headers[":status"], headers["connection"]) == ("200", "close")
        await client.closed()
        for each in idle, client, writer, watcher:
            await each.socket.aclose()
        await served.stopped.wait()


async def test_shutdown_cancels_a_call_that_does_not_finish():
    async with port(shutdown_timeout_s=0.01) as served:
        client = await served.http2()
        client.open(PUT, put(b"wait"))
        await client.flush()
        await until(lambda: served.toys.waiting)
        served.stop.set()
        await served.stopped.wait()
        assert served.toys.canceled == 1
