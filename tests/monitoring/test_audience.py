"""Who sees which page of the monitoring port."""

from __future__ import annotations

from types import SimpleNamespace

import h11
import httpx
import pytest

import paxos
from paxos.monitoring.audience import Audience, Visit
from paxos.monitoring.endpoints import serve_startup_endpoints
from paxos.runtime.options import NodeOptions
from paxos.testing.processes import free_base_port
from tests.monitoring.clusters import document

OWN, OTHER = "192.0.2.1", "192.0.2.2"
NOTHING, PUBLIC, ALL = [], ["/metrics"], ["/", "/metrics"]
FORWARDED = [("X-Forwarded-For", OTHER)]


@pytest.mark.parametrize(
    ("bound", "peer", "host", "headers", "by_default", "if_shared"),
    [
        ("127.0.0.1", "127.0.0.1", "127.0.0.1:1", [], ALL, ALL),
        ("127.0.0.1", "127.0.0.1", "LOCALHOST:8080", [], ALL, ALL),
        ("::1", "::1", "[::1]:1", [], ALL, ALL),
        ("::", "::ffff:127.0.0.1", "localhost", [], ALL, ALL),
        (OWN, OWN, OWN, [], ALL, ALL),
        # DNS rebinding. A script can add a proxy's header.
        ("127.0.0.1", "127.0.0.1", "site.example:1", [], NOTHING, NOTHING),
        ("127.0.0.1", "127.0.0.1", "site.example", FORWARDED, NOTHING, NOTHING),
        ("127.0.0.1", "127.0.0.1", "127.0.0.1.site.example", [], NOTHING, NOTHING),
        ("127.0.0.1", "127.0.0.1", "[", [], NOTHING, NOTHING),
        ("::", "::ffff:127.0.0.1", "site.example", [], PUBLIC, PUBLIC),
        # A proxy on this machine.
        ("127.0.0.1", "127.0.0.1", "127.0.0.1:1", FORWARDED, PUBLIC, ALL),
        ("127.0.0.1", "127.0.0.1", OTHER, [], PUBLIC, ALL),
        ("127.0.0.1", "127.0.0.1", "console.example", [], PUBLIC, ALL),
        # Another machine.
        ("::", f"::ffff:{OTHER}", "localhost", [], PUBLIC, ALL),
        (OWN, OTHER, "db1.example:1", [], PUBLIC, ALL),
    ],
)
def test_request_sees_the_pages_of_its_audience(bound, peer, host, headers, by_default, if_shared):
    own = OWN if OTHER in peer else peer
    sock = SimpleNamespace(getsockname=lambda: (own, 1), getpeername=lambda: (peer, 2))
    request = h11.Request(method="GET", target="/", headers=[("Host", host), *headers])
    visit = Visit.of(bound, bound, sock, request)
    for is_shared, expected in ((False, by_default), (True, if_shared)):
        audience = Audience(PUBLIC, is_shared, ["https://console.example"])
        assert [path for path in ALL if not audience.refusal(visit, path)] == expected


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["auto", "hide", "names", "show"])
async def test_plaintext_node_shares_names_and_values_only_if_asked(tmp_path, setting):
    port = free_base_port(2)
    options = {"url": f"tcp://127.0.0.1:{port + 1}", "settings": {"http_values": setting}}
    async with (
        paxos.open_node(data=tmp_path, http=f"127.0.0.1:{port}", **options) as node,
        httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", timeout=60) as client,
    ):
        await node.client.fleet.report("site-1", runs={"password": "hunter2"})
        told = await document(port, lambda told: bool(told["fleets"]))
        assert ("hunter2" in str(told)) == (setting == "show")
        for path in ("/", "/status.json", "/metrics", "/healthz", "/readyz"):
            is_served = setting in ("names", "show") or path not in ("/", "/status.json")
            forwarded = await client.get(path, headers=FORWARDED)
            assert forwarded.status_code == (200 if is_served else 403)
            assert "hunter2" not in forwarded.text or (setting, path) == ("show", "/status.json")
            assert (await client.get(path, headers={"Host": "site.example"})).status_code == 403


async def test_reason_to_wait_has_no_password_and_stays_on_this_machine():
    reason = "waiting for wss://ann:hunter2@db2.example/2?token=hunter2"
    async with (
        serve_startup_endpoints("127.0.0.1:0", lambda: reason, NodeOptions()) as url,
        httpx.AsyncClient(base_url=url, timeout=60) as client,
    ):
        for path in ("/readyz", "/metrics"):
            own, forwarded = await client.get(path), await client.get(path, headers=FORWARDED)
            assert (own.status_code, forwarded.status_code) == (503, 503)
            assert "db2.example" in own.text
            assert "hunter2" not in own.text
            assert "db2.example" not in forwarded.text
