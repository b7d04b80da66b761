"""A node's limits on client connections and on partial frames."""

from __future__ import annotations

import select
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import trio

import paxos
from paxos import codec, service
from paxos.client.admin.requests import AdminRefused
from paxos.cluster import ClusterFile, NodeEntry, bootstrap_cluster
from paxos.core.messages import STILL_WORKING
from paxos.net import handshake
from paxos.net.handshake import OPERATOR_FEATURE, Hello, Kind
from paxos.operations.live import LiveCluster
from paxos.runtime.options import NodeOptions
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S
from transports.framing import encode_frames

PENDING_MAX = 4
CLIENT = Hello("", Kind.CLIENT)


@asynccontextmanager
async def one_node(
    path: Path, serving: NodeOptions, scheme: str = "tcp"
) -> AsyncIterator[tuple[ClusterFile, str]]:
    """Run a node over sockets; the value is its cluster and where it listens."""
    url = f"{scheme}://127.0.0.1:{free_base_port(1)}"
    file = bootstrap_cluster(path / "c", replicas=1, machines={"ledger": "a:B"})
    nodes = tuple(NodeEntry(each.id, url, each.data, each.incarnation) for each in file.nodes)
    file = replace(file, nodes=nodes, serving=serving)
    from tests.runtime.conftest import Ledger

    async with paxos.open_node(file, 1, machines={"ledger": Ledger()}) as node:
        await node.wait_leader()
        yield file, url


def connect_and_handshake(stack: ExitStack, url: str, hello: Hello = CLIENT) -> socket.socket:
    """Return a client connection after its handshake. Call this in a thread."""
    parts = urlsplit(url)
    sock = stack.enter_context(
        socket.create_connection((parts.hostname, parts.port), timeout=HANG_GUARD_S)
    )
    sock.sendall(encode_frames([handshake.encode(hello)]))
    assert sock.recv(65536)
    return sock


async def test_a_slow_upload_gets_keepalives_unless_the_client_is_an_admin(
    short_lived_path: Path,
) -> None:
    """The admin clients of release 0.8.0 reject a response that they did not ask for."""
    async with one_node(short_lived_path, NodeOptions()) as (_, url):
        with ExitStack() as stack:
            hellos = replace(CLIENT, feature=OPERATOR_FEATURE), CLIENT
            admin, client = [
                await trio.to_thread.run_sync(connect_and_handshake, stack, url, hello)
                for hello in hellos
            ]
            for part in b"\xc6" + (1000).to_bytes(4, "big"), b"x":
                admin.sendall(part)
                client.sendall(part)
                keepalive = await trio.to_thread.run_sync(client.recv, 65536)
                assert keepalive == encode_frames([codec.encode(STILL_WORKING)])
            assert not select.select([admin], [], [], 0)[0]


@pytest.mark.slow
async def test_admins_and_new_clients_connect_when_idle_clients_fill_the_quota(
    short_lived_path: Path,
) -> None:
    serving = NodeOptions(clients_max=PENDING_MAX)
    async with one_node(short_lived_path, serving) as (file, url):
        async with paxos.open_client(file) as client:
            await client.submit("ledger", b"x")
        with ExitStack() as stack:
            for _ in range(PENDING_MAX):
                await trio.to_thread.run_sync(connect_and_handshake, stack, url)
            assert (await service.node_status(url))["connections"] == PENDING_MAX + 1
            assert (await LiveCluster([url], "", 60).take_snapshot(url)).through > 0
            with pytest.raises(AdminRefused, match="no other node can lead"):
                await LiveCluster([url], "", 60).transfer_leader()
            async with paxos.open_client(file) as client:
                assert (await client.submit("ledger", b"x")).data == b"2"


@pytest.mark.slow
async def test_client_error_reports_the_leaders_connection_limit(memory_cluster: Any) -> None:
    async with memory_cluster(serving=NodeOptions(clients_max=1)) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with cluster.client() as watcher, trio.open_nursery() as nursery:
            await watcher.submit("ledger", b"x")  # connects the watcher to the leader
            nursery.start_soon(watcher.watch_once, "ledger", b"1000")
            await trio.testing.wait_all_tasks_blocked()
            async with cluster.client(timeout=5) as client:
                with pytest.raises(paxos.PaxosError) as caught:
                    await client.submit("ledger", b"y")
            assert f"node {leader} has 1 client connections, its limit" in str(caught.value)
            assert "no replica led" not in str(caught.value)
            nursery.cancel_scope.cancel()


async def test_partial_frames_share_a_memory_budget_and_large_writes_still_work(
    short_lived_path: Path,
) -> None:
    bound, part = 3_000_000, 900_000
    serving = NodeOptions(unfinished_bytes_max=bound)
    async with one_node(short_lived_path, serving) as (file, url):
        with ExitStack() as stack:
            socks = [
                await trio.to_thread.run_sync(connect_and_handshake, stack, url) for _ in range(6)
            ]
            for sock in socks:
                begun = b"\xc6" + (2_000_000).to_bytes(4, "big") + bytes(part)
                await trio.to_thread.run_sync(sock.sendall, begun)
            # The connections that were idle for longest are evicted.
            for sock in socks[:3]:
                assert await trio.to_thread.run_sync(_ended, sock)
            assert (await service.node_status(url))["connections"] <= bound // part + 1
            async with paxos.open_client(file) as client:
                assert (await client.submit("ledger", bytes(2_000_000))).data == b"1"


def message(declared: int, data: bytes) -> bytes:
    """Return the beginning of a WebSocket message that declares a length."""
    length = bytes([0x80 | declared]) if declared < 126 else b"\xff" + declared.to_bytes(8, "big")
    return b"\x82" + length + bytes(4) + data


@pytest.mark.slow
async def test_partial_websocket_messages_share_the_memory_budget(
    short_lived_path: Path,
) -> None:
    upgrade = (
        b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
    hello = encode_frames([handshake.encode(Hello("", Kind.CLIENT))])
    serving = NodeOptions(unfinished_bytes_max=1_000_000)
    async with one_node(short_lived_path, serving, "ws") as (file, url):
        parts = urlsplit(url)

        def begin(stack: ExitStack) -> socket.socket:
            where = (parts.hostname, parts.port)
            sock = stack.enter_context(socket.create_connection(where, timeout=HANG_GUARD_S))
            sock.sendall(upgrade)
            assert b" 101 " in sock.recv(65536)
            sock.sendall(message(len(hello), hello))
            assert sock.recv(65536)
            sock.sendall(message(2_000_000, bytes(700_000)))
            return sock

        with ExitStack() as stack:
            first = await trio.to_thread.run_sync(begin, stack)
            await trio.to_thread.run_sync(begin, stack)
            assert await trio.to_thread.run_sync(_ended, first)
            async with paxos.open_client(file) as client:
                assert (await client.submit("ledger", bytes(900_000))).data == b"1"


async def test_oversized_frame_is_rejected_from_its_declared_length(
    short_lived_path: Path,
) -> None:
    async with one_node(short_lived_path, NodeOptions()) as (_, url):
        with ExitStack() as stack:
            sock = await trio.to_thread.run_sync(connect_and_handshake, stack, url)
            begun = b"\xc6" + (10**9).to_bytes(4, "big") + bytes(100_000)
            await trio.to_thread.run_sync(sock.sendall, begun)
            assert await trio.to_thread.run_sync(_ended, sock)


async def test_frame_timeout_closes_a_slow_connection_but_not_an_idle_one(
    short_lived_path: Path,
) -> None:
    async with one_node(short_lived_path, NodeOptions(frame_timeout_s=0.5)) as (_, url):
        with ExitStack() as stack:
            idle = await trio.to_thread.run_sync(connect_and_handshake, stack, url)
            slow = await trio.to_thread.run_sync(connect_and_handshake, stack, url)
            slow.sendall(b"\xc4\x10abc")
            assert await trio.to_thread.run_sync(_ended, slow)
            idle.setblocking(False)
            with pytest.raises(BlockingIOError):
                idle.recv(1)


def _ended(sock: socket.socket) -> bool:
    """Wait until the other side closes, at most as long as the socket's timeout."""
    try:
        while sock.recv(65536):
            pass
    except ConnectionError:
        pass  # closed with data in flight
    return True
