"""A relay is not trusted, so over TLS, the hosts that it names must authenticate as nodes."""

from __future__ import annotations

import ssl
from contextlib import suppress
from functools import partial

import pytest
import trio
from trio.testing import trio_test

from paxos.edge.upstream import find_routes
from paxos.edge.upstream_view import UpstreamView
from paxos.logging.setup import logger
from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.security.authority import Authority
from paxos.testing.processes import free_base_port
from tests.deploy.test_nginx import web_certificate
from tests.edge.shop import Cloud
from tests.edge.test_upstream_changes import load_view, store_view
from transports import transport_for


async def is_followed(directory, monkeypatch, node, url, *, is_configured=False):
    async def ask_relay(_):
        return [url]

    monkeypatch.setattr(UpstreamView, "_ask_relay_for_members", ask_relay)
    upstream = url if is_configured else f"wss://localhost:{free_base_port(1)}"
    store_view(directory, upstream, node.status()["cluster_id"], upstream)
    view = load_view(directory, upstream)
    await view.refresh()
    return url in view._reachable


async def forward(port, outer):
    async def copy(source, target):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    inner = await trio.open_tcp_stream("127.0.0.1", port)
    async with inner, trio.open_nursery() as nursery:
        nursery.start_soon(copy, outer, inner)
        nursery.start_soon(copy, inner, outer)


@pytest.mark.slow
@trio_test
async def test_host_with_a_public_certificate_is_followed_only_if_configured(tmp_path, monkeypatch):
    authority, certificate = web_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    cloud, port = Cloud(tmp_path), free_base_port(2)
    cloud.url, url = f"ws://127.0.0.1:{port}", f"wss://localhost:{port + 1}"
    serve = partial(trio.serve_ssl_over_tcp, host="127.0.0.1")
    async with cloud.up() as node, trio.open_nursery() as nursery:
        await nursery.start(serve, partial(forward, port), port + 1, context)
        assert await is_followed(tmp_path, monkeypatch, node, url, is_configured=True)
        assert not await is_followed(tmp_path, monkeypatch, node, url)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@trio_test
async def test_host_with_a_node_certificate_is_followed(tmp_path, monkeypatch):
    authority = Authority(tmp_path, WILDCARD_ID)
    authority.create([WILDCARD_ID])
    monkeypatch.setenv("PAXOS_TLS_CA", str(authority.certificate))
    monkeypatch.setenv("PAXOS_TLS_CERT", str(authority.path(Role.NODE, WILDCARD_ID)))
    cloud = Cloud(tmp_path)
    cloud.url = cloud.url.replace("tcp://", "wss://")
    async with cloud.up() as node:
        assert await is_followed(tmp_path, monkeypatch, node, cloud.url)


@trio_test
@pytest.mark.parametrize("host", [".invalid", "a..invalid", "a" * 64 + ".invalid", "\ufffd"])
async def test_malformed_host_name_counts_as_unreachable(tmp_path, host):
    async def accept_any_tunnel(stream):
        if await stream.receive_some():
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")

    port = free_base_port(1)
    routes = find_routes(["wss://localhost:1"], f"tcp://127.0.0.1:{port}", transport_for)
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), accept_any_tunnel, port)
        assert await UpstreamView(routes, tmp_path, logger())._survey([f"wss://{host}"]) == {}
        nursery.cancel_scope.cancel()
