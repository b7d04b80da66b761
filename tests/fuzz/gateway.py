"""The gateway's parsers as fuzz targets: request bodies, and whole HTTP connections."""

from __future__ import annotations

import gzip
from functools import partial

import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from paxos.gateway.wire import dispatch, grpc_format, json_format, messages
from paxos.gateway.wire.exchange import ConnectionContext, Pacer
from paxos.gateway.wire.http1 import Http1Connection
from paxos.gateway.wire.http2 import Http2Connection
from paxos.gateway.wire.http2_session import PREFACE
from paxos.gateway.wire.limits import Limits, MemoryAccount, MemoryBudget
from paxos.gateway.wire.rpc import Connection
from tests.gateway.wire import peers

LIMITS = Limits(request_bytes_max=1000, header_bytes_max=1000, streams_max=8)
PIECE_BYTES = 100


def _body(splitter, decode, data: bytes) -> None:
    for start in range(0, len(data), PIECE_BYTES):
        splitter.buffer += data[start : start + PIECE_BYTES]
        for each in iter(splitter.take, None):
            for kind in messages.TxnRequest, messages.WatchRequest, messages.AuthenticateRequest:
                decode(kind, each)


def grpc_body(data: bytes) -> None:
    _body(grpc_format.MessageSplitter(1000, "gzip"), grpc_format.decode, data)


def json_body(data: bytes) -> None:
    _body(json_format.MessageSplitter(1000), json_format.decode, data)


class _Replay(trio.abc.Stream):
    """A client that sends its bytes in pieces, discards the responses, and then disconnects."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def receive_some(self, max_bytes=None) -> bytes:
        await trio.sleep(1)  # virtual time, in which the handlers run
        piece, self._data = self._data[:PIECE_BYTES], self._data[PIECE_BYTES:]
        return piece

    async def send_all(self, data) -> None:
        await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


class _Toys(peers.FakeHandlers):
    async def act(self, key):
        if key != b"bug":
            await super().act(key)


def connection(data: bytes) -> None:
    """Serve one connection. It must end, log no error, and release its memory."""
    budget = MemoryBudget(50_000)

    async def serve() -> None:
        toys, stream = _Toys(), _Replay(data)
        answer = partial(dispatch.handle_request, toys.handlers, toys.pages)
        link = ConnectionContext(
            stream,
            Connection(),
            MemoryAccount(budget, list),
            LIMITS,
            trio.Event(),
            answer,
            Pacer(),
            Pacer(),
        )
        kind = Http2Connection if data.startswith(PREFACE) else Http1Connection
        with trio.fail_after(1e9):
            await kind(link).run(await link.receive())

    with capture_logs() as logs:
        trio.run(serve, clock=MockClock(autojump_threshold=0))
    assert [line for line in logs if line["log_level"] == "error"] == []
    assert budget.free == 50_000


def _http2() -> bytes:
    client = peers.Http2(None)
    client.open(peers.PUT, peers.put(), headers={"grpc-timeout": "5S"})
    stream = client.open(peers.WATCH, peers.watch(), end=False)
    client.open("/v3/kv/put", b'{"key":"YQ=="}', headers={"content-type": "application/json"})
    client.http.ping(bytes(8))
    client.http.increment_flow_control_window(1, stream)
    client.http.send_data(stream, peers.watch(b"wait"), pad_length=3)
    client.http.reset_stream(stream)
    client.http.close_connection()
    return client.http.data_to_send()


_ZIPPED = gzip.compress(b"", mtime=0)
GRPC_BODIES = [
    peers.framed(messages.TxnRequest(compare=[{}], success=[{"request_txn": {}}])),
    b"\1" + len(_ZIPPED).to_bytes(4) + _ZIPPED,
]
JSON_BODIES = [
    b'{"compare":[{"key":"YQ==","target":"MOD","modRevision":"1"}],"success":[{"request_txn":{}}]}',
    b'{"create_request":{"filters":[0,"NODELETE"],"prev_kv":true}} {"name":"\\ud800"} null',
]
CONNECTIONS = [
    _http2(),
    peers.request("/v3/kv/put", b'{"key":"YQ=="}', "Expect: 100-continue")
    + peers.request("/version", verb="GET")
    + b"POST /v3/watch HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"
    + b"2\r\n{}\r\n0\r\n\r\n",
]
