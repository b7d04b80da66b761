"""The gateway's port with toy handlers, and HTTP clients that expose every frame."""

from __future__ import annotations

from collections import defaultdict
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events
import h11
import trio
from structlog.testing import capture_logs

from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import RpcError, StatusCode
from paxos.gateway.wire.server import Limits, serve
from paxos.support.exception_groups import unwrap_groups
from transports import address

PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
OBSERVE = "/v3electionpb.Election/Observe"
EVENT_BYTES = 50_000


def framed(message) -> bytes:
    data = message.SerializeToString()
    return b"\0" + len(data).to_bytes(4) + data


def put(key=b"a", value=b"") -> bytes:
    return framed(messages.PutRequest(key=key, value=value))


def watch(key=b"a") -> bytes:
    return framed(messages.WatchRequest(create_request={"key": key}))


class FakeHandlers:
    """Handlers whose behavior depends on the key of the request."""

    def __init__(self):
        self.calls = []
        self.waiting = 0
        self.canceled = 0
        self.events_sent = 0
        self.release = trio.Event()
        self.handlers = {
            PUT: self.put,
            WATCH: self.watch,
            KEEP_ALIVE: self.keep_alive,
            OBSERVE: self.observe,
        }
        self.pages = {"/version": self.version}

    async def wait(self):
        self.waiting += 1
        try:
            await self.release.wait()
        except trio.Cancelled:
            self.canceled += 1
            raise

    async def act(self, key):
        if key == b"wait":
            await self.wait()
        elif key == b"bug":
            raise KeyError("a bug")
        elif key == b"fail":
            async with trio.open_nursery():
                raise RpcError(StatusCode.NOT_FOUND, "100% gone\n€")

    async def put(self, call, request):
        self.calls.append(call)
        await self.act(request.key)
        return messages.PutResponse(prev_kv={"key": request.key, "value": request.value})

    async def watch(self, call, requests, send):
        async for request in requests:
            key = request.create_request.key
            await send(messages.WatchResponse(created=True))
            await self.act(key)
            while key == b"flood":
                self.events_sent += 1
                kv = {"version": self.events_sent, "value": bytes(EVENT_BYTES)}
                await send(messages.WatchResponse(events=[{"kv": kv}]))
            if key == b"impatient":
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(send, messages.WatchResponse(cancel_reason="x" * 200_000))
                    await self.wait()
                    nursery.cancel_scope.cancel()
                self.events_sent += 1
                await send(messages.WatchResponse(canceled=True))
                return
        await self.wait()
        await send(messages.WatchResponse(canceled=True))

    async def keep_alive(self, call, requests, send):
        async for request in requests:
            await send(messages.LeaseKeepAliveResponse(ID=request.ID))

    async def observe(self, call, requests, send):
        async for request in requests:
            await self.act(request.name)
            await send(messages.LeaderResponse(kv={"key": request.name}))

    async def version(self, call):
        return 200, {"authority": call.authority}


@dataclass
class Answer:
    headers: dict = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    chunks: list = field(default_factory=list)
    is_complete: bool = False
    reset: int | None = None

    @property
    def status(self):
        return int(self.headers["grpc-status"]), unquote(self.headers.get("grpc-message", ""))

    def parsed(self, kind):
        found, rest = [], bytes(self.body)
        while len(rest) >= (end := 5 + int.from_bytes(rest[1:5])):
            found.append(kind.FromString(rest[5:end]))
            rest = rest[end:]
        return found


class Http2:
    """Queues frames in ``http``, and sends them at the next ``flush`` or ``until``."""

    def __init__(self, socket):
        self.socket = socket
        self.http = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.http.initiate_connection()
        self.http.increment_flow_control_window(2**30)
        self.answers = defaultdict(Answer)
        self.stalled = set()  # the streams whose windows are not refilled
        self.goaway = None
        self.pongs = 0
        self.is_closed = False
        self._received = b""

    def open(self, path, body=b"", *, end=True, headers=None):
        stream = self.http.get_next_available_stream_id()
        fixed = {":method": "POST", ":scheme": "http", ":authority": "here:1", ":path": path}
        fields = {**fixed, "content-type": "application/grpc", **(headers or {})}
        self.http.send_headers(stream, list(fields.items()))
        self.http.send_data(stream, body, end_stream=end)
        return stream

    async def upload(self, stream, body, *, end=True):
        answer, room = self.answers[stream], partial(self.http.local_flow_control_window, stream)
        while body:
            await self.until(lambda: answer.is_complete or room())
            if answer.is_complete:
                return
            size = min(room(), self.http.max_outbound_frame_size)
            self.http.send_data(stream, body[:size], end_stream=end and size >= len(body))
            body = body[size:]
        await self.flush()

    async def call(self, path, body, headers=None):
        stream = self.open(path, end=not body, headers=headers)
        await self.upload(stream, body)
        return await self.answer(stream)

    async def answer(self, stream):
        await self.until(lambda: self.answers[stream].is_complete)
        return self.answers[stream]

    async def ping(self):
        """Wait until the server has processed every earlier frame."""
        self.http.ping(bytes(8))
        pongs = self.pongs
        await self.until(lambda: self.pongs > pongs)

    async def closed(self):
        await self.until(lambda: self.is_closed)

    async def flush(self):
        if data := self.http.data_to_send():
            await self.socket.send_all(data)

    async def until(self, condition):
        await self.flush()
        while not condition():
            assert not self.is_closed, f"the server closed the connection; GOAWAY: {self.goaway}"
            try:
                data = await self.socket.receive_some()
                self.is_closed = not data
                self._receive(data)
                await self.flush()
            except trio.BrokenResourceError:
                self.is_closed = True

    def _receive(self, data):
        data = self._received + data
        while len(data) >= (end := 9 + int.from_bytes(data[:3])):
            frame, data = data[:end], data[end:]
            if frame[3] == 7:  # h2 would refuse every frame after a GOAWAY
                self.goaway = int.from_bytes(frame[9:13]), int.from_bytes(frame[13:17])
            else:
                for event in self.http.receive_data(frame):
                    self._note(event)
        self._received = data

    def _note(self, event):
        if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            self.answers[event.stream_id].headers.update(event.headers)
        elif isinstance(event, h2.events.DataReceived):
            self.answers[event.stream_id].body += event.data
            if event.stream_id not in self.stalled:
                self.http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
            self.answers[event.stream_id].is_complete = True
            self.answers[event.stream_id].reset = getattr(event, "error_code", None)
        elif isinstance(event, h2.events.PingAckReceived):
            self.pongs += 1


def request(path, body=b"", *lines, verb="POST") -> bytes:
    head = [f"{verb} {path} HTTP/1.1", "Host: here:1", f"Content-Length: {len(body)}", *lines]
    return "\r\n".join([*head, "", ""]).encode() + body


class Http1:
    """Sends raw bytes, and parses the responses."""

    def __init__(self, socket):
        self.socket = socket
        self._rest = b""

    async def call(self, path, body=b"", *lines, verb="POST"):
        await self.socket.send_all(request(path, body, *lines, verb=verb))
        return await self.answer(verb)

    async def answer(self, verb="POST"):
        http, answer = h11.Connection(h11.CLIENT), Answer()
        http.send(h11.Request(method=verb, target="/", headers=[("host", "here")]))
        http.send(h11.EndOfMessage())
        if self._rest:
            http.receive_data(self._rest)
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                http.receive_data(await self.socket.receive_some())
            elif isinstance(event, h11.Response):
                answer.headers = {name.decode(): value.decode() for name, value in event.headers}
                answer.headers[":status"] = str(event.status_code)
            elif isinstance(event, h11.Data):
                answer.body += event.data
                if event.chunk_start:
                    answer.chunks.append(b"")
                if answer.chunks:
                    answer.chunks[-1] += event.data
        self._rest = http.trailing_data[0]
        return answer


class Port:
    def __init__(self, number, sockets, logs):
        self.number = number
        self.logs = logs
        self.toys = FakeHandlers()
        self.stop = trio.Event()
        self.stopped = trio.Event()
        self._sockets = sockets

    async def connect(self):
        stream = await trio.open_tcp_stream("127.0.0.1", self.number)
        self._sockets.enter_context(stream.socket)
        return stream

    async def http1(self):
        return Http1(await self.connect())

    async def http2(self):
        return Http2(await self.connect())


@asynccontextmanager
async def port(**limits):
    """Serve the toy handlers. An error that is left in ``logs`` fails the test."""
    listener = await address.bind("", address.Address("127.0.0.1", 0), 128)
    with unwrap_groups(), trio.fail_after(60), ExitStack() as sockets, capture_logs() as logs:
        served = Port(listener.getsockname()[1], sockets, logs)

        async def run():
            toys = served.toys
            await serve([listener], toys.handlers, toys.pages, Limits(**limits), stop=served.stop)
            served.stopped.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run)
            yield served
            nursery.cancel_scope.cancel()
    assert [line for line in logs if line["log_level"] == "error"] == []
