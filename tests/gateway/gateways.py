"""A gateway with an in-memory replica in the test's own trio run, and a small gRPC client.

async with running() as gateway:
    put = await gateway.call("Put", key=b"a", value=b"1")
    async with gateway.stream("Watch") as stream:
        await stream.send(create_request={"key": b"a"})
        assert (await stream.receive()).created
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from urllib.parse import unquote, urlsplit

import h2.config
import h2.connection
import h2.events
import trio

from paxos import service
from paxos.gateway.server import open_gateway
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import RpcError, StatusCode
from paxos.support.exception_groups import unwrap_groups
from statemachines.edge_config import EdgeConfig

HANG_S = 60.0

_SERVICES = {
    "etcdserverpb.KV": "Range Put DeleteRange Txn Compact",
    "etcdserverpb.Watch": "Watch",
    "etcdserverpb.Lease": "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
    "etcdserverpb.Cluster": "MemberList",
    "etcdserverpb.Maintenance": "Status Alarm",
    "etcdserverpb.Auth": "Authenticate",
    "v3lockpb.Lock": "Lock Unlock",
    "v3electionpb.Election": "Campaign Proclaim Leader Observe Resign",
}
_PATHS = {name: f"/{each}/{name}" for each, names in _SERVICES.items() for name in names.split()}
_MESSAGES = {"Compact": "Compaction", "Observe": "Leader"}


class Stream:
    """One gRPC call on its own connection."""

    def __init__(self, socket, method, headers):
        name = _MESSAGES.get(method, method)
        self._request = getattr(messages, f"{name}Request")
        self._response = getattr(messages, f"{name}Response")
        self._socket = socket
        self._http = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self._http.initiate_connection()
        self._http.send_headers(1, headers)
        self._data = bytearray()
        self._headers = {}

    async def send(self, **fields):
        body = self._request(**fields).SerializeToString()
        rest = memoryview(b"\0" + len(body).to_bytes(4) + body)
        while rest and "grpc-status" not in self._headers:
            room = min(self._http.local_flow_control_window(1), self._http.max_outbound_frame_size)
            if room:
                self._http.send_data(1, bytes(rest[:room]))
                rest = rest[room:]
                await self._flush()
            else:
                await self._read()

    async def finish(self):
        """Tell the gateway that no more requests follow."""
        if "grpc-status" not in self._headers:
            self._http.end_stream(1)
            await self._flush()

    async def receive(self):
        """Return the next response, or None after the last one. A failure raises RpcError."""
        await self._flush()
        while len(self._data) < (end := 5 + int.from_bytes(self._data[1:5])):
            if status := self._headers.get("grpc-status"):
                if status == "0":
                    return None
                raise RpcError(
                    StatusCode(int(status)), unquote(self._headers.get("grpc-message", ""))
                )
            await self._read()
        body = bytes(self._data[5:end])
        del self._data[:end]
        return self._response.FromString(body)

    async def _read(self):
        data = await self._socket.receive_some()
        if not data:
            raise trio.BrokenResourceError("the gateway closed the connection")
        for event in self._http.receive_data(data):
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                self._headers.update(event.headers)
            elif isinstance(event, h2.events.DataReceived):
                self._data += event.data
                self._http.acknowledge_received_data(event.flow_controlled_length, 1)
        await self._flush()

    async def _flush(self):
        if data := self._http.data_to_send():
            await self._socket.send_all(data)


class Gateway:
    """A client of the gateway at ``url``. Methods have their gRPC names, such as "LeaseGrant"."""

    def __init__(self, url, client=None, ssl_context=None):
        self.url = url
        self.client = client  # a native client of the same cluster
        self._ssl_context = ssl_context

    async def call(self, method, metadata=None, **fields):
        async with self.stream(method, metadata) as stream:
            await stream.send(**fields)
            await stream.finish()
            return await stream.receive()

    async def error(self, method, metadata=None, **fields):
        """Return the code and the text of a call that must fail."""
        try:
            response = await self.call(method, metadata, **fields)
        except RpcError as error:
            return error.code, error.message
        raise AssertionError(f"{method} succeeded: {response}")

    @asynccontextmanager
    async def stream(self, method, metadata=None):
        """Start a call. Leaving the context closes its connection, which cancels it."""
        url = urlsplit(self.url)
        headers = {
            ":method": "POST",
            ":scheme": url.scheme,
            ":authority": url.netloc,
            ":path": _PATHS[method],
            "content-type": "application/grpc",
            "te": "trailers",
            **(metadata or {}),
        }
        socket = await trio.open_tcp_stream(url.hostname, url.port)
        if self._ssl_context is not None:
            socket = trio.SSLStream(socket, self._ssl_context, server_hostname=url.hostname)
        try:
            yield Stream(socket, method, list(headers.items()))
        finally:
            await trio.aclose_forcefully(socket)


class Cluster:
    """One in-memory replica that can be stopped and restarted."""

    def __init__(self):
        self.file = service.memory_cluster(1)

    def up(self):
        return service.run_from_file(
            self.file, 1, service.StartOptions(machines={"config": EdgeConfig()})
        )


@asynccontextmanager
async def gateway_of(target, **options):
    """Run a gateway in front of a cluster file or URLs. ``options`` go to ``open_gateway``."""
    with unwrap_groups(), trio.fail_after(HANG_S):
        async with open_gateway(target, **options) as url, service.open_client(target) as client:
            yield Gateway(url, client)


@asynccontextmanager
async def running(**options):
    """Run an empty store and a gateway in front of it."""
    cluster = Cluster()
    async with cluster.up(), gateway_of(cluster.file, **options) as gateway:
        yield gateway
