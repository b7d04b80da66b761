"""With TLS, a relay only forwards connections, and the replicas authenticate each edge."""

from __future__ import annotations

import ssl
from contextlib import suppress
from functools import partial

import pytest
import trio
from trio.testing import trio_test

import paxos
import transports
from paxos.client.admin.node_connection import NodeConnectionFailed, connect_to_node
from paxos.edge.relay_proxy import ANY_MEMBER_ADDRESS, LOCAL_COPY_ADDRESS, RelayProxy
from paxos.edge.upstream import find_routes
from paxos.edge.upstream_view import UpstreamView
from paxos.logging.setup import logger
from paxos.testing.processes import free_base_port
from tests.deploy.test_nginx import web_certificate
from tests.edge.shop import Cloud
from tests.edge.test_upstream_changes import has_value, store_view
from transports import address, transport_for
from transports.http_proxy import Proxy, dial_via_proxy

SECRET = "0123456789abcdef" * 4


@pytest.fixture
def relay_url():
    return f"tcp://127.0.0.1:{free_base_port(1)}"


@pytest.fixture
def secret(monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", SECRET)


async def greet_without_tls(relay_url, target):
    """Complete a handshake through the relay, as a client without credentials."""
    dial = partial(dial_via_proxy, Proxy(address.parse(relay_url, "tcp")))
    async with connect_to_node(target, partial(transport_for, dial=dial)) as connection:
        return connection.welcome


@pytest.mark.slow
@pytest.mark.usefixtures("secret")
@trio_test
async def test_client_without_credentials_gets_nothing_even_from_a_migrating_node(
    tmp_path, monkeypatch, relay_url
):
    monkeypatch.setenv("PAXOS_PLAINTEXT", "1")
    cloud = Cloud(tmp_path)
    async with cloud.up(), cloud.edge("relay", pass_on=relay_url):
        async with connect_to_node(cloud.url, transport_for) as direct:
            assert direct.welcome.node == 1
        for target, reason in [
            (f"tcp://{LOCAL_COPY_ADDRESS}", "serves no copy"),
            (cloud.url, "forwards only TLS"),
            (f"tcp://{ANY_MEMBER_ADDRESS}", "forwards only TLS"),
            ("tcp://other.invalid:1", "Not a known replica"),
        ]:
            with pytest.raises(NodeConnectionFailed, match=reason):
                await greet_without_tls(relay_url, target)


@pytest.mark.slow
@pytest.mark.usefixtures("secret")
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
@pytest.mark.parametrize("has_missed_a_move", [False, True])
@trio_test
async def test_edge_follows_the_cluster_through_two_relays_without_a_warning(
    tmp_path, caplog, relay_url, scheme, has_missed_a_move
):
    gone, cloud = Cloud(tmp_path), Cloud(tmp_path)
    gone.url, cloud.url = (each.url.replace("tcp", scheme) for each in (gone, cloud))
    second_url = f"tcp://127.0.0.1:{free_base_port(1)}"
    async with (
        cloud.up() as node,
        cloud.edge("first", pass_on=relay_url, site="site/first"),
        cloud.edge("second", via=relay_url, pass_on=second_url, site="site/second"),
    ):
        if has_missed_a_move:
            async with cloud.edge(via=second_url):
                pass
            store_view(tmp_path / "site", gone.url, node.status()["cluster_id"], gone.url)
        caplog.clear()
        async with (gone if has_missed_a_move else cloud).edge(via=second_url) as edge:
            await node.client.config.put("site/down", 1)
            await has_value(edge, "site/down", 1)
            await edge.client.config.put("site/up", 2)
            await has_value(node, "site/up", 2)
            assert not caplog.records


@pytest.mark.slow
@trio_test
async def test_plaintext_relay_serves_its_copy_only_for_reading(tmp_path, relay_url):
    cloud = Cloud(tmp_path)
    dial = partial(dial_via_proxy, Proxy(address.parse(relay_url, "tcp")))
    through = partial(transport_for, dial=dial)
    async with cloud.up() as node:
        await node.client.config.put("site/key", 1)
        async with (
            cloud.edge(pass_on=relay_url),
            paxos.open_client([f"tcp://{LOCAL_COPY_ADDRESS}"], transport_for=through) as stranger,
        ):
            assert (await stranger.config.get("site/key")).value == 1
            with pytest.raises(paxos.RequestRefused):
                await stranger.submit("config", b"anything", timeout=0.3)
            with pytest.raises(paxos.RequestRefused):
                await stranger.read("tasks", b"anything", timeout=0.3)


@pytest.mark.parametrize(
    ("url", "variables", "is_secure", "is_authenticated"),
    [
        ("tcp://a:1", {}, False, False),
        ("tcp://a:1", {"PAXOS_SECRET": SECRET}, True, True),
        ("ws://a:1", {"PAXOS_SECRET": SECRET, "PAXOS_PLAINTEXT": "1"}, True, True),
        ("tcp://a:1", {"PAXOS_TLS_CERT": "missing.pem"}, True, True),
        ("wss://a:1", {}, True, False),
    ],
)
def test_edge_with_tls_never_reads_the_copy_of_a_relay(
    monkeypatch, url, variables, is_secure, is_authenticated
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    routes = find_routes([url], "tcp://relay:1", transport_for)
    assert (routes.relay is None, routes.is_authenticated) == (is_secure, is_authenticated)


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
    """Otherwise a relay could choose its own host, and confirm uploads in the cluster's place."""
    authority, certificate = web_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    cloud, port = Cloud(tmp_path), free_base_port(2)
    cloud.url, url = f"ws://127.0.0.1:{port}", f"wss://localhost:{port + 1}"
    relay = RelayProxy(None, lambda: [url], transports.dialler_for, lambda: [url])
    async with cloud.up() as node, trio.open_nursery() as nursery:
        serve = partial(trio.serve_ssl_over_tcp, host="127.0.0.1")
        await nursery.start(serve, partial(forward, port), port + 1, context)
        via = await nursery.start(relay.run, "tcp://127.0.0.1:0")
        for upstream in (url, f"wss://localhost:{free_base_port(1)}"):
            store_view(tmp_path, upstream, node.status()["cluster_id"], upstream)
            view = UpstreamView(find_routes([upstream], via, transport_for), tmp_path, logger())
            view.load()
            await view.refresh()
            assert view._reachable == ((url,) if upstream == url else ())
        assert await view._ask_any_member() == []
        nursery.cancel_scope.cancel()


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
