"""Every kind of listener, started on loopback, for ``test_listener_conformance``.

To add one, write a context manager that yields a ``Listener`` and put it in ``LISTENERS``.
"""

from __future__ import annotations

import base64
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import trio
from h2.settings import SettingCodes

import paxos
import transports
from paxos import cluster as cluster_file
from paxos import codec, service
from paxos.client.access import Access
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.core.acl import Grant
from paxos.core.messages import Level, Read
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS
from paxos.edge.site import open_edge
from paxos.gateway.server import open_gateway
from paxos.gateway.wire import messages
from paxos.net import handshake
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority, make_tls_settings
from paxos.testing.processes import free_base_port
from tests.gateway.gateways import Gateway
from tests.gateway.wire import peers
from transports import address
from transports.framing import encode_frames
from transports.http_proxy import Proxy, dial_via_proxy

MACHINES = {"config": "statemachines.edge_config:EdgeConfig", "sized": "tests.runtime.sized:Sized"}
ANY_PORT = "tcp://127.0.0.1:0"
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


@dataclass(frozen=True)
class Listener:
    """A running listener, and how to talk to it.

    Attributes:
        url: Where it listens.
        serves: Acts as a well-behaved client, and asserts that it is served.
        request: Returns valid bytes that ask for answers of the given sizes.
        tls: The context of a client that it accepts; None if it is plaintext.
        preamble: The HTTP request that it must answer before ``request``, if there is one.
        has_sized_answers: False if its answers are small, whatever sizes ``request`` is given.
    """

    url: str
    serves: Callable[[], Awaitable[None]]
    request: Callable[..., bytes]
    tls: ssl.SSLContext | None = None
    preamble: bytes = b""
    has_sized_answers: bool = True

    async def connect(self) -> trio.SocketStream:
        """Return a connection on which nothing was sent yet."""
        if self.url.startswith("unix://"):
            return await trio.open_unix_socket(self.url.removeprefix("unix://"))
        parts = urlsplit(self.url)
        return await trio.open_tcp_stream(parts.hostname, parts.port)


def reset(stream: trio.SocketStream) -> None:
    """Close a connection with a TCP reset."""
    stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    stream.socket.close()


def _frames(*sizes: int, machine: str = "sized") -> bytes:
    hello = handshake.encode(handshake.Hello("", handshake.Kind.CLIENT))
    reads = [Read(n, Level.LOCAL, machine, b"%d" % size, 0) for n, size in enumerate(sizes, 1)]
    return encode_frames([hello, *map(codec.encode, reads)])


def _websocket_message(*sizes: int) -> bytes:
    payload = _frames(*sizes)
    length = bytes([0x80 | len(payload)]) if len(payload) < 126 else b""
    return b"\x82" + (length or struct.pack(">BH", 0xFE, len(payload))) + bytes(4) + payload


async def _serves_clients(target: service.Target, **options: object) -> None:
    async with paxos.open_client(target, **options) as client:
        await client.config.put("s/key", 1)
        assert (await client.read("sized", b"3")).data == bytes(3)


@asynccontextmanager
async def _cluster(
    directory: Path, url: str = "", **options: object
) -> AsyncIterator[tuple[ClusterFile, paxos.Node]]:
    file = cluster_file.bootstrap_cluster(
        directory / "c", replicas=1, machines=MACHINES, base_port=free_base_port(1), **options
    )
    if url:
        file = replace(file, nodes=(replace(file.nodes[0], url=url),))
    async with service.run_from_file(file, 1) as node:
        await node.wait_leader()
        yield file, node


@asynccontextmanager
async def replica(transport: str, directory: Path, secure: bool = False) -> AsyncIterator[Listener]:
    async with _cluster(directory, transport=transport, secure=secure) as (file, node):
        yield Listener(
            node.url,
            partial(_serves_clients, file),
            _websocket_message if transport == "ws" else _frames,
            credentials_of(file)().context(listening=False) if secure else None,
            UPGRADE if transport == "ws" else b"",
        )


@asynccontextmanager
async def unix_socket(directory: Path) -> AsyncIterator[Listener]:
    async with _cluster(directory, f"unix://{directory}/socket") as (file, node):
        yield Listener(node.url, partial(_serves_clients, file), _frames)


@asynccontextmanager
async def monitoring(directory: Path) -> AsyncIterator[Listener]:
    where = f"127.0.0.1:{free_base_port(1)}"

    async def serves() -> None:
        async with httpx.AsyncClient(trust_env=False, verify=False) as client:
            assert (await client.get(f"http://{where}/readyz")).text == "ready\n"

    def request(*sizes: int) -> bytes:
        return b"GET /status.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * len(sizes)

    async with _cluster(directory, ANY_PORT, http=where):
        yield Listener(f"http://{where}", serves, request, has_sized_answers=False)


@asynccontextmanager
async def _edge(directory: Path, pass_on: str = "") -> AsyncIterator[tuple[str, str]]:
    """Run a replica and an edge; yield the URL of each."""
    async with (
        _cluster(directory, ANY_PORT) as (_, node),
        open_edge([node.url], directory / "e", scope=["s/"], listen=ANY_PORT, pass_on=pass_on) as e,
    ):
        yield node.url, e.url


@asynccontextmanager
async def edge(directory: Path) -> AsyncIterator[Listener]:
    async with _edge(directory) as (_, url):
        yield Listener(url, partial(_serves_clients, [url]), _frames)


@asynccontextmanager
async def relay(directory: Path, to_copy: bool = False) -> AsyncIterator[Listener]:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    dial = partial(dial_via_proxy, Proxy(address.parse(url, "tcp")))
    through = partial(transports.transport_for, dial=dial)

    async def serves() -> None:
        await _serves_clients([upstream], transport_for=through)
        async with paxos.open_client(
            [f"tcp://{LOCAL_COPY_ADDRESS}"], transport_for=through
        ) as client:
            await client.config.list("s/")

    async with _edge(directory, url) as (upstream, _):
        target = LOCAL_COPY_ADDRESS if to_copy else address.parse(upstream, "tcp")
        preamble = f"CONNECT {target} HTTP/1.1\r\nHost: here\r\n\r\n".encode()
        request = partial(_frames, machine="config") if to_copy else _frames
        yield Listener(url, serves, request, preamble=preamble, has_sized_answers=not to_copy)


def _grpc_ranges(*sizes: int) -> bytes:
    client = peers.Http2(None)
    client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 2**30})
    for _ in sizes:
        client.open("/etcdserverpb.KV/Range", peers.framed(messages.RangeRequest(key=b"large")))
    return client.http.data_to_send()


def _json_ranges(*sizes: int) -> bytes:
    return peers.request("/v3/kv/range", b'{"key":"%s"}' % base64.b64encode(b"large")) * len(sizes)


@asynccontextmanager
async def gateway(
    request: Callable[..., bytes], directory: Path, secure: bool = False
) -> AsyncIterator[Listener]:
    async with _cluster(directory, secure=secure) as (file, _):
        tls = credentials_of(file)().context(listening=False) if secure else None
        if secure:
            Authority(directory / "c", file.cluster).issue(Role.GATEWAY, "gw")
            async with paxos.open_client(file) as admin:
                trust = Grant("gw", "impersonate", "", "admin")
                await Access(admin).grant(Grant("admin", "administer"), trust)
            file = replace(file, tls=make_tls_settings(Role.GATEWAY, "gw"))
        async with open_gateway(file) as url:
            client = Gateway(url, ssl_context=tls)
            await client.call("Put", key=b"large", value=bytes(500_000))

            async def serves() -> None:
                assert (await client.call("Range", key=b"large", count_only=True)).count == 1

            yield Listener(url, serves, request, tls, has_sized_answers=False)


LISTENERS: dict[str, Callable[[Path], AbstractAsyncContextManager[Listener]]] = {
    "tcp": partial(replica, "tcp"),
    "tls": partial(replica, "tcp", secure=True),
    "ws": partial(replica, "ws"),
    "wss": partial(replica, "ws", secure=True),
    "unix": unix_socket,
    "monitoring": monitoring,
    "edge": edge,
    "relay": relay,
    "relay to the copy": partial(relay, to_copy=True),
    "gateway, gRPC": partial(gateway, _grpc_ranges),
    "gateway, JSON": partial(gateway, _json_ranges),
    "gateway, TLS": partial(gateway, _grpc_ranges, secure=True),
}
