"""gRPC over HTTP/2: statuses, deadlines, compression, flow control and the end of a connection."""

from __future__ import annotations

import gzip
import zlib

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from paxos.gateway.wire import http2_session, messages
from paxos.gateway.wire.limits import FLOW_CONTROL_WINDOW_BYTES
from paxos.gateway.wire.rpc import StatusCode
from tests.gateway.wire.peers import (
    EVENT_BYTES,
    KEEP_ALIVE,
    OBSERVE,
    PUT,
    WATCH,
    framed,
    port,
    put,
    watch,
)
from tests.waiting import until

OK = (StatusCode.OK, "")
GZIP = {"grpc-encoding": "gzip"}
GOAWAY = b"\0\0\x08\x07\0" + bytes(12)


def compressed(data: bytes) -> bytes:
    return b"\1" + len(data).to_bytes(4) + data


async def test_unary_call_passes_metadata_and_returns_the_response():
    async with port() as served:
        client = await served.http2()
        for token in ("first", "second"):
            answer = await client.call(PUT, put(b"a", b"1"), {"token": token})
            assert answer.status == OK
            assert answer.parsed(messages.PutResponse)[0].prev_kv.value == b"1"
        first, second = served.toys.calls
        assert (first.metadata["token"], second.metadata["token"]) == ("first", "second")
        assert first.connection is second.connection
        assert (first.authority, first.connection.remote) == ("here:1", "127.0.0.1")


async def test_request_that_arrives_byte_by_byte_is_answered():
    async with port() as served:
        client = await served.http2()
        stream = client.open(PUT, put())
        for byte in client.http.data_to_send():
            await client.socket.send_all(bytes([byte]))
        assert (await client.answer(stream)).status == OK


async def test_messages_larger_than_the_flow_control_window_round_trip(monkeypatch):
    monkeypatch.setattr(http2_session, "CONNECTION_WINDOW_BYTES", FLOW_CONTROL_WINDOW_BYTES)
    value = bytes(range(256)) * 4 * 1536
    async with port() as served:
        client = await served.http2()
        answer = await client.call(PUT, put(b"a", value))
        assert answer.parsed(messages.PutResponse)[0].prev_kv.value == value


@pytest.mark.parametrize(
    ("name", "compress"), [("gzip", gzip.compress), ("deflate", zlib.compress)]
)
async def test_compressed_request_is_decompressed(name, compress):
    async with port() as served:
        body = compressed(compress(put(b"a", b"1" * 999)[5:]))
        answer = await (await served.http2()).call(PUT, body, {"grpc-encoding": name})
        assert answer.parsed(messages.PutResponse)[0].prev_kv.value == b"1" * 999


@pytest.mark.parametrize(
    ("path", "body", "headers", "code", "text"),
    [
        (PUT, put(b"fail"), {}, StatusCode.NOT_FOUND, "100% gone\n€"),
        ("/etcdserverpb.KV/Range", put(), {}, StatusCode.UNIMPLEMENTED, "KV/Range"),
        ("/etcdserverpb.Auth/UserAdd", put(), {}, StatusCode.UNIMPLEMENTED, "UserAdd"),
        (PUT, b"", {}, StatusCode.INVALID_ARGUMENT, "got none"),
        (PUT, put() * 2, {}, StatusCode.INVALID_ARGUMENT, "got several"),
        (PUT, put()[:-1], {}, StatusCode.INVALID_ARGUMENT, "unexpected EOF"),
        (PUT, b"\0\0\0\0\1\xff", {}, StatusCode.INTERNAL, "not a valid PutRequest"),
        (WATCH, b"\0\0\0\0\1\xff", {}, StatusCode.INTERNAL, "not a valid WatchRequest"),
        (
            PUT,
            put(b"a", bytes(999_994)),
            {},
            StatusCode.RESOURCE_EXHAUSTED,
            "max (1000001 vs. 1000)",
        ),
        (PUT, put(), {"grpc-timeout": "soon"}, StatusCode.INVALID_ARGUMENT, "grpc-timeout"),
        (PUT, put(b"wait"), {"grpc-timeout": "1m"}, StatusCode.DEADLINE_EXCEEDED, "deadline"),
        (WATCH, watch(), {"grpc-timeout": "1m"}, StatusCode.DEADLINE_EXCEEDED, "deadline"),
        (PUT, compressed(b"x"), {}, StatusCode.INTERNAL, "without grpc-encoding"),
        (PUT, compressed(b"x"), {"grpc-encoding": "snappy"}, StatusCode.UNIMPLEMENTED, "snappy"),
        (PUT, compressed(b"junk"), GZIP, StatusCode.INTERNAL, "cannot decompress"),
        (PUT, compressed(gzip.compress(b"")[:-1]), GZIP, StatusCode.INTERNAL, "wrong length"),
        (
            PUT,
            compressed(gzip.compress(bytes(99_999))),
            GZIP,
            StatusCode.RESOURCE_EXHAUSTED,
            "larger",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_failed_call_has_its_status_and_leaves_the_connection_usable(
    path, body, headers, code, text
):
    async with port(request_bytes_max=1000) as served:
        client = await served.http2()
        status = (await client.call(path, body, headers)).status
        assert status[0] == code and text in status[1]
        assert (await client.call(PUT, put())).status == OK


@pytest.mark.parametrize(("path", "body"), [(PUT, put(b"bug")), (WATCH, watch(b"bug"))])
async def test_bug_in_a_handler_is_logged_and_fails_only_its_call(path, body):
    async with port() as served:
        client = await served.http2()
        other = client.open(PUT, put(b"wait"))
        assert (await client.call(path, body, {"token": "s3cret"})).status[0] == StatusCode.INTERNAL
        line = served.logs.pop()
        assert "KeyError: 'a bug'" in line["exception"] and "s3cret" not in str(line)
        served.toys.release.set()
        assert (await client.answer(other)).status == OK


async def test_half_closed_stream_ends_only_when_its_handler_returns():
    async with port() as served:
        client = await served.http2()
        stream = client.open(WATCH, watch())
        requests = [framed(messages.LeaseKeepAliveRequest(ID=each)) for each in (1, 2)]
        answer = await client.call(KEEP_ALIVE, b"".join(requests))
        assert [each.ID for each in answer.parsed(messages.LeaseKeepAliveResponse)] == [1, 2]
        await until(lambda: served.toys.waiting)
        served.toys.release.set()
        answer = await client.answer(stream)
        assert [each.canceled for each in answer.parsed(messages.WatchResponse)] == [False, True]
        assert answer.status == OK


async def test_stream_that_the_server_ends_is_reset_so_that_the_client_stops_sending():
    async with port() as served:
        client = await served.http2()
        answer = await client.answer(client.open(WATCH, watch(b"fail"), end=False))
        await client.ping()
        assert (answer.status[0], answer.reset) == (StatusCode.NOT_FOUND, ErrorCodes.NO_ERROR)


async def test_server_streaming_handler_receives_an_empty_request():
    async with port() as served:
        answer = await (await served.http2()).call(OBSERVE, framed(messages.LeaderRequest()))
        assert (len(answer.parsed(messages.LeaderResponse)), answer.status) == (1, OK)


async def test_handler_is_canceled_by_a_reset_and_by_a_disconnect():
    async with port() as served:
        client = await served.http2()
        stream = client.open(PUT, put(b"wait"))
        client.open(WATCH, watch())
        await client.flush()
        await until(lambda: served.toys.waiting == 2)
        client.http.reset_stream(stream, ErrorCodes.CANCEL)
        assert (await client.call(PUT, put())).status == OK
        assert served.toys.canceled == 1
        await client.socket.aclose()
        await until(lambda: served.toys.canceled == 2)


async def test_open_calls_finish_after_the_client_sends_goaway():
    async with port() as served:
        client = await served.http2()
        streams = [client.open(PUT, put(b"wait")), client.open(WATCH, watch())]
        await client.socket.send_all(client.http.data_to_send() + GOAWAY)
        await client.ping()
        served.toys.release.set()
        assert [(await client.answer(each)).status for each in streams] == [OK, OK]


async def test_stalled_stream_blocks_its_handler_only_and_loses_nothing():
    async with port() as served:
        client = await served.http2()
        stream = client.open(WATCH, watch(b"flood"))
        client.stalled.add(stream)
        answer = client.answers[stream]
        await client.until(lambda: len(answer.body) == 65_535)
        for _ in range(5):
            assert (await client.call(PUT, put())).status == OK
        assert served.toys.events_sent == 2
        client.http.increment_flow_control_window(3 * EVENT_BYTES, stream)
        await client.until(lambda: len(answer.body) == 65_535 + 3 * EVENT_BYTES)
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 65_535 + EVENT_BYTES})
        await client.until(lambda: len(answer.body) == 65_535 + 4 * EVENT_BYTES)
        responses = answer.parsed(messages.WatchResponse)[1:]
        assert [each.events[0].kv.version for each in responses] == [1, 2, 3, 4, 5]


async def test_canceled_send_does_not_corrupt_the_stream():
    async with port() as served:
        client = await served.http2()
        stream = client.open(WATCH, watch(b"impatient"))
        client.stalled.add(stream)
        await client.until(lambda: len(client.answers[stream].body) == 65_535)
        served.toys.release.set()
        await until(lambda: served.toys.events_sent)
        client.http.increment_flow_control_window(200_000, stream)
        _, large, last = (await client.answer(stream)).parsed(messages.WatchResponse)
        assert len(large.cancel_reason) == 200_000 and last.canceled


async def test_flow_control_blocks_the_client_if_the_handler_does_not_read():
    async with port() as served:
        client = await served.http2()
        stream = client.open(WATCH, watch(b"wait"), end=False)
        await client.ping()
        await until(lambda: served.toys.waiting)
        await client.upload(
            stream, bytes(http2_session.INITIAL_WINDOW_BYTES - len(watch(b"wait"))), end=False
        )
        assert (await client.call(PUT, put())).status == OK
        assert client.http.local_flow_control_window(stream) == 0


@pytest.mark.parametrize("size", [0, 2**31])
async def test_headers_are_decodable_at_any_client_hpack_table_size(size):
    async with port() as served:
        client = await served.http2()
        assert (await client.call(PUT, put())).status == OK
        client.http.update_settings({SettingCodes.HEADER_TABLE_SIZE: size})
        for _ in range(2):
            assert (await client.call(PUT, put())).status == OK


async def test_repeated_header_block_is_decoded_with_the_current_hpack_table():
    async with port() as served:
        client = await served.http2()
        tokens = ["a", "a", "a", "b", "b", "b", "a", "c", "c"]
        for token in tokens:
            await client.call(PUT, put(), {"token": token})
        assert [call.metadata["token"] for call in served.toys.calls] == tokens


async def test_large_requests_of_a_connection_share_one_upload_window():
    async with port() as served:
        client = await served.http2()
        start = (b"\0" + (10**6).to_bytes(4)).ljust(http2_session.INITIAL_WINDOW_BYTES)
        for _ in range(16):
            stream = client.open(PUT, end=False)
            await client.upload(stream, start, end=False)
        await client.until(lambda: client.http.local_flow_control_window(stream))
        assert client.http.local_flow_control_window(stream) < FLOW_CONTROL_WINDOW_BYTES // 2
