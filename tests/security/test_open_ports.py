"""A port without authentication binds only to loopback, unless PAXOS_PLAINTEXT is set."""

from __future__ import annotations

import base64
import json
import socket
import subprocess
import sys
from dataclasses import replace
from functools import partial

import httpx
import pytest
import trio
from structlog.testing import capture_logs

import paxos
import transports
from paxos import service
from paxos.edge.site import open_edge
from paxos.gateway.server import open_gateway
from paxos.gateway.tls import load_gateway_tls
from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.net.poller import Poller
from paxos.operations.authentication import check_authentication, configured_ports, reported_ports
from paxos.security.certificates import issue
from paxos.security.secret import derive_authority, read_secrets
from paxos.security.settings import TlsSettings
from paxos.support.plaintext import SECRET_COMMAND
from paxos.testing.processes import free_base_port
from paxos.transport import Channel, TransportError
from tests.cli.replicas import paxos as run_command
from tests.edge.shop import Cloud
from transports import address, transport_for
from transports.address import Address
from transports.exposure import OpenPort

SECRET = "0123456789abcdef" * 4
REFUSAL = "refusing to listen without authentication"


@pytest.mark.parametrize("scheme", ["tcp", "ws", "TCP"])
@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "0", "192.0.2.1", "[::ffff:192.0.2.1]"])
async def test_plaintext_listener_refuses_a_public_address(scheme, host):
    url = f"{scheme}://{host}:0"
    with Poller() as poller, pytest.raises(TransportError, match=REFUSAL):
        async with transport_for(url).listen(url, poller, Channel.close):
            pass


@pytest.mark.parametrize(
    ("ip", "variable", "is_allowed"),
    [
        ("127.0.1.1", "", True),
        ("::1", "", True),
        ("192.0.2.1", "", False),
        ("192.0.2.1", "0", False),
        ("192.0.2.1", "1", True),
    ],
)
async def test_resolved_address_decides_and_not_the_name(monkeypatch, ip, variable, is_allowed):
    async def resolve(*_, **__):
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, 1))]

    monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
    monkeypatch.setenv("PAXOS_PLAINTEXT", variable)
    check = partial(address.resolve_listen_address, "url", Address("localhost", 1), OpenPort.NODE)
    if is_allowed:
        assert (await check())[1] == (ip, 1)
    else:
        with pytest.raises(TransportError, match=REFUSAL):
            await check()


async def test_new_embedded_node_is_refused_before_it_creates_its_directory(tmp_path):
    with pytest.raises(TransportError, match=REFUSAL) as refusal:
        async with paxos.open_node(data=tmp_path / "a", url="tcp://192.0.2.1:1"):
            pass
    assert SECRET_COMMAND in str(refusal.value)
    assert not (tmp_path / "a").exists()


@pytest.mark.slow
async def test_existing_member_is_refused_too(tmp_path):
    node = partial(paxos.open_node, data=tmp_path, url=Cloud(tmp_path).url)
    async with node() as running:
        await running.client.config.put("key", 1)
    with pytest.raises(TransportError, match=REFUSAL):
        async with node(listen="tcp://0.0.0.0:7001"):
            pass


async def test_node_with_a_public_url_may_listen_on_loopback_but_not_on_a_wildcard(tmp_path):
    file = paxos.memory_cluster(1)
    file = replace(file, nodes=(replace(file.nodes[0], url="tcp://a.invalid:7001"),))
    node = partial(
        service.run_from_file, file, 1, service.StartOptions(machines={"config": paxos.EdgeConfig})
    )
    async with node(url="tcp://127.0.0.1:0") as running:
        assert await running.wait_leader() == 1
    with pytest.raises(TransportError, match=REFUSAL):
        async with node(url="ws://0.0.0.0:0"):
            pass


@pytest.mark.parametrize(
    ("secret", "options", "advice"),
    [
        ("", {"listen": "tcp://0.0.0.0:0"}, "unix://"),
        (SECRET, {"listen": "ws://0.0.0.0:0"}, "not even with a secret"),
        ("", {"listen": "tcp://127.0.0.1:0", "pass_on": "tcp://0.0.0.0:0"}, "paxos site add"),
    ],
)
async def test_edge_is_refused_before_it_waits_for_its_cluster(
    tmp_path, monkeypatch, secret, options, advice
):
    if secret:
        monkeypatch.setenv("PAXOS_SECRET", secret)
    with pytest.raises(TransportError, match=f"{REFUSAL}.*{advice}"):
        async with open_edge([Cloud(tmp_path).url], tmp_path / "e", scope=["s/"], **options):
            pass
    assert not (tmp_path / "e").exists()


async def test_edge_refuses_a_tls_port_that_would_lend_its_permissions(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", SECRET)
    with pytest.raises(paxos.ConfigurationInvalid, match="cannot authenticate its own clients"):
        async with open_edge([Cloud(tmp_path).url], tmp_path, scope=["s/"], listen="tls://[::1]:0"):
            pass


@pytest.mark.parametrize("has_file", [False, True])
def test_certificate_of_a_gateway_takes_precedence_over_the_secret(tmp_path, monkeypatch, has_file):
    target = paxos.memory_cluster(1) if has_file else ["tcp://a.invalid:1"]
    monkeypatch.setenv("PAXOS_SECRET", SECRET)
    assert load_gateway_tls(target) is None
    authority = derive_authority(read_secrets()[0])
    own = issue(authority.certificate, authority.key, WILDCARD_ID, Role.GATEWAY, "gw")
    (tmp_path / "gw.pem").write_bytes(own.certificate + own.key + authority.certificate)
    (tmp_path / "gw.pem").chmod(0o600)
    monkeypatch.setenv("PAXOS_TLS_CERT", str(tmp_path / "gw.pem"))
    assert load_gateway_tls(target).own.name == "gw"


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["PAXOS_SECRET", "PAXOS_PLAINTEXT"])
async def test_public_relay_needs_a_secret_or_the_variable_and_a_warning(
    tmp_path, monkeypatch, variable
):
    monkeypatch.setenv(variable, SECRET if variable == "PAXOS_SECRET" else "1")
    cloud = Cloud(tmp_path)
    with capture_logs() as logs:
        async with cloud.up(), cloud.edge(pass_on="tcp://0.0.0.0:0"):
            pass
    warnings = [each for each in logs if each.get("code") == "not_encrypted"]
    assert len(warnings) == (variable == "PAXOS_PLAINTEXT")


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "serve --data {data} --url {url} --listen tcp://0.0.0.0:7001",
        "edge --data {data} --upstream {url} --scope s/ --listen tcp://0.0.0.0:0",
        "gateway --endpoints {url} --listen 0.0.0.0:0",
    ],
)
def test_command_exits_with_the_usage_status_and_one_paragraph(tmp_path, command):
    words = command.format(data=tmp_path / "d", url=Cloud(tmp_path).url).split()
    result = subprocess.run(
        [sys.executable, "-m", "paxos.cli", *words], capture_output=True, text=True, timeout=120
    )
    assert (result.returncode, len(result.stderr.splitlines())) == (2, 1), result.stderr
    assert "PAXOS_PLAINTEXT=1" in result.stderr


@pytest.mark.slow
async def test_gateway_with_the_secret_serves_only_loopback(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", SECRET)
    cloud, item = Cloud(tmp_path), {"key": base64.b64encode(b"key").decode(), "value": "MQ=="}
    async with cloud.up() as node:
        async with open_gateway([cloud.url]) as url, httpx.AsyncClient() as client:
            assert (await client.post(f"{url}/v3/kv/put", json=item)).status_code == 200
        assert await node.client.config.get("key") is not None
        with pytest.raises(TransportError, match=f"{REFUSAL}.*paxos cert issue gateway"):
            async with open_gateway([cloud.url], "0.0.0.0:0"):
                pass


@pytest.mark.slow
async def test_variable_opens_the_port_of_a_gateway_but_not_its_uplink(tmp_path, monkeypatch):
    cloud = Cloud(tmp_path)
    async with cloud.up(), httpx.AsyncClient() as client:
        monkeypatch.setenv("PAXOS_SECRET", SECRET)
        monkeypatch.setenv("PAXOS_PLAINTEXT", "1")
        async with open_gateway([cloud.url], "0.0.0.0:0", timeout_s=0.5) as url:
            url = url.replace("0.0.0.0", "127.0.0.1")
            response = await client.post(f"{url}/v3/kv/range", json={"key": "aw=="}, timeout=60)
    assert response.status_code == 503


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "variables", "found", "remedy"),
    [
        ("127.0.0.1", {}, "only its own machine", None),
        ("0.0.0.0", {"PAXOS_SECRET": SECRET}, "mutual TLS is required", None),
        ("0.0.0.0", {"PAXOS_PLAINTEXT": "1"}, "none, on a public address", SECRET_COMMAND),
        (
            "0.0.0.0",
            {"PAXOS_SECRET": SECRET, "PAXOS_PLAINTEXT": "1"},
            "but plaintext too",
            "without PAXOS_PLAINTEXT",
        ),
    ],
)
def test_doctor_fails_a_public_plaintext_node_before_and_after_its_start(
    tmp_path, monkeypatch, host, variables, found, remedy
):
    port = free_base_port(1)
    node = {"PAXOS_URL": f"tcp://127.0.0.1:{port}", "PAXOS_LISTEN": f"tcp://{host}:{port}"}
    for name, value in {**node, **variables, "PAXOS_DATA": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)

    def check(*options):
        result = run_command("doctor", "--json", *options)
        transports.set_default_credentials(None)  # the node in this process has its own
        checks = json.loads(result.stdout)["checks"]
        (own,) = [each for each in checks if each["what"] == "authentication"]
        assert found in own["found"]
        assert [remedy in each["remedy"] for each in own["findings"]] == [True] * bool(remedy)
        assert result.exit_code == 1 or not remedy

    check("--timeout", "0.2")
    with paxos.blocking.open_node():
        check("--timeout", "60", "--endpoints", node["PAXOS_URL"])


@pytest.mark.parametrize(
    ("url", "tls", "problems"),
    [
        ("tcp://a.example:1", None, 1),
        ("tcp://a.example:1", TlsSettings("ca.pem", plain=True), 1),
        ("tcp://a.example:1", TlsSettings("ca.pem"), 0),
        ("tcp://localhost:1", None, 0),
        ("unix:///run/a", None, 0),
    ],
)
def test_cluster_file_is_judged_while_no_node_responds(url, tls, problems):
    file = paxos.memory_cluster(1)
    file = replace(file, nodes=(replace(file.nodes[0], url=url),), tls=tls)
    assert len(check_authentication(configured_ports(file)).diagnostics) == problems


def test_node_of_an_earlier_release_is_not_said_to_require_tls():
    status = {"node": 1, "url": "tls://0.0.0.0:1", "certificate": {"name": "node 1"}}
    assert "does not report" in check_authentication(reported_ports([status])).summary
