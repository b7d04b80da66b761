"""nginx as a reverse proxy for replicas: client operations and authentication."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

import paxos as library
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cluster import load
from paxos.cluster.credentials import transports_of
from paxos.security import certificates
from paxos.testing.processes import free_base_port
from paxos.transport import Transport
from tests.cli.replicas import Replicas, json_lines, paxos, replicas
from tests.docs.pages import ROOT
from tests.waiting import wait_until

NGINX = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin")
EXAMPLE = (ROOT / "examples" / "deploy" / "nginx.conf").read_text()

pytestmark = [
    pytest.mark.skipif(NGINX is None, reason="nginx is not installed"),
]


@contextmanager
def nginx(directory: Path, server: str) -> Iterator[Path]:
    """Run nginx with a server block, and yield the path of its access log."""
    assert NGINX is not None
    directory.mkdir()
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    places = "".join(f"{kind}_temp_path {directory}/{kind};\n" for kind in kinds)
    log = directory / "access.log"
    user = "user root;\n" if os.geteuid() == 0 else ""
    (directory / "nginx.conf").write_text(
        f"{user}daemon off;\nmaster_process off;\npid {directory}/pid;\n"
        f"error_log {directory}/error.log info;\nevents {{}}\n"
        f"http {{\naccess_log {log};\n{places}{server}\n}}\n"
    )
    command = [NGINX, "-p", str(directory), "-c", str(directory / "nginx.conf")]
    command += ["-e", str(directory / "error.log")]
    tested = subprocess.run([*command, "-t"], capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stderr
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        wait_until(lambda: (directory / "pid").exists(), "nginx has started")
        yield log
    finally:
        process.terminate()
        process.wait()


def proxy_urls(port: int) -> str:
    return ",".join(f"wss://localhost:{port}/{node}" for node in (1, 2, 3))


def adapted(text: str, cluster: Replicas, port: int, files: Path) -> str:
    """The example, with the addresses and files of a test."""
    text = text.replace("443", f"127.0.0.1:{port}").replace("/etc/nginx/paxos", str(files))
    for node in cluster.nodes:
        text = text.replace(f"10.0.0.{node}:7001", cluster.url(node).partition("://")[2])
        text = text.replace('"node any"', f'"node {node}"', 1)  # as its comment says
    assert "10.0.0." not in text
    return text


async def use(client: library.Client) -> None:
    """Write, read and watch."""
    async with trio.open_nursery() as nursery:
        revision = (await client.config.put("site-7/fps", "25")).revision
        seen: list[object] = []

        async def watch(*, task_status: trio.TaskStatus[None]) -> None:
            task_status.started()
            async for change in client.config.watch("site-7/", after=revision):
                seen.append(change.value)
                if change.value == "31":
                    nursery.cancel_scope.cancel()

        await nursery.start(watch)
        assert (await client.config.get("site-7/fps")).value == "25"
        await client.config.put("site-7/fps", "30")
        await client.config.put("site-7/fps", "31")
        await trio.sleep_forever()
    assert seen == ["30", "31"]


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    directory = tmp_path_factory.mktemp("secure") / "cluster"
    with replicas(directory, "ws", 3, "segments", "--secure") as cluster:
        config = cluster.config.read_text()
        cluster.config.write_text(
            config.replace("# forwarded_by = []", 'forwarded_by = ["127.0.0.1"]')
        )
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


def issue(cluster: Replicas, role: str, name: str, directory: Path) -> None:
    made = cluster("cert", "issue", role, name, str(directory))
    assert made.exit_code == 0, made.output


@pytest.mark.slow
def test_clients_write_read_and_watch_a_secure_cluster_through_nginx(
    secure: Replicas, tmp_path: Path
) -> None:
    issue(secure, "proxy", "outside", tmp_path / "proxy")
    issue(secure, "client", "alice", tmp_path / "alice")
    port = free_base_port(1)
    urls = proxy_urls(port)
    with nginx(tmp_path / "nginx", adapted(EXAMPLE, secure, port, tmp_path / "proxy")) as log:
        alice = load(tmp_path / "alice" / "cluster.toml")

        def transport_for(url: str) -> Transport:
            assert url in urls.split(",")  # the nodes' internal URLs are unreachable from outside
            return transports_of(alice)(url)

        async def use_it() -> None:
            with trio.fail_after(60):
                async with library.open_client(urls, transport_for=transport_for) as client:
                    await use(client)

        trio.run(use_it)
        # Commands do the same, with the certificate that the environment's file names.
        env = {CONFIG_ENV_VAR: str(alice.path)}
        told = paxos("config", "get", "site-7/fps", "--endpoints", urls, env=env)
        assert told.stdout == "31\n", told.output
        # Without a certificate nginx rejects the client, which would not trust nginx either.
        refused = paxos("config", "get", "k", "--endpoints", urls, "--timeout", "2s")
        assert refused.exit_code != 0
        assert "use a cluster.toml that sets a certificate in [tls]" in refused.output
        # A node never accepts a proxy's certificate as a node's.
        node = {CONFIG_ENV_VAR: str(secure.config.parent / "node.toml")}
        text = secure.config.read_text().replace("administrator-admin", "node-2")
        Path(node[CONFIG_ENV_VAR]).write_text(text)
        told = paxos("config", "get", "k", "--endpoints", urls, "--timeout", "2s", env=node)
        assert "the server authenticated as proxy outside, not as a node" in told.output
    assert re.search(r'"GET /[123] HTTP/1.1" 101', log.read_text())


def web_certificate(directory: Path) -> tuple[Path, Path]:
    """Create a stand-in for a public CA, and a certificate for localhost signed by it."""
    from cryptography import x509

    names = certificates._import_cryptography()
    authority = certificates.make_authority("web")
    signing = names.serialization.load_pem_private_key(authority.key, None)
    above = names.x509.load_pem_x509_certificate(authority.certificate)
    key = names.ec.generate_private_key(names.ec.SECP256R1())
    builder = certificates._certificate_builder(
        names, certificates._make_x509_name(names, "localhost"), above.subject, key.public_key(), 1
    ).add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(signing.public_key())
    builder = builder.add_extension(issuer, critical=False)  # Python requires it
    made = certificates._sign(names, builder, key, signing)
    (directory / "web.pem").write_bytes(authority.certificate)
    (directory / "localhost.pem").write_bytes(made.certificate + made.key)
    return directory / "web.pem", directory / "localhost.pem"


@pytest.mark.slow
def test_client_needs_no_cluster_file_if_nginx_has_a_public_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, certificate = web_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    port = free_base_port(1)
    kept = [
        line.replace("https://10.", "http://10.")
        for line in EXAMPLE.splitlines()
        if not re.search(r"^ *(ssl_client_certificate|ssl_verify|proxy_ssl)", line)
    ]
    server = re.sub(r"/etc/nginx/\S+proxy-outside.pem", str(certificate), "\n".join(kept))
    with replicas(tmp_path / "c", "ws") as cluster:
        cluster.start(*cluster.nodes)
        with nginx(tmp_path / "nginx", adapted(server, cluster, port, tmp_path)):
            urls = proxy_urls(port)
            put = paxos("config", "put", "k", "1", "--endpoints", urls)
            assert put.exit_code == 0, put.output
            rows = json_lines(paxos("status", "--endpoints", urls, "--json"))[0]["nodes"]
            assert {row["node"] for row in rows if row["reachable"]} == {1, 2, 3}
            # The IP address reaches the same server, but the certificate does not cover it.
            told = paxos(
                *("config", "get", "k", "--timeout", "2s"),
                *("--endpoints", urls.replace("localhost", "127.0.0.1")),
            )
            assert "peer certificate does not match the IP address" in told.output


@pytest.mark.slow
def test_example_serves_a_cluster_with_a_secret(tmp_path: Path) -> None:
    port, secret = free_base_port(2), "s" * 32
    url = f"ws://127.0.0.1:{port + 1}"
    env = {"PAXOS_SECRET": secret, "PAXOS_PEERS": url}
    with library.blocking.open_node(data=tmp_path / "data", url=url, secret=secret):
        for role, name in (("proxy", "outside"), ("client", "alice")):
            issued = paxos("cert", "issue", role, name, str(tmp_path / role), env=env)
            assert issued.exit_code == 0, issued.output
        (extract,) = re.findall(r"^# +(sed .*)", EXAMPLE, re.MULTILINE)
        subprocess.run(["sh", "-c", extract], cwd=tmp_path / "proxy/tls", check=True)
        text = EXAMPLE.replace("443", f"127.0.0.1:{port}")
        text = text.replace("/etc/nginx/paxos", str(tmp_path / "proxy"))
        text = re.sub(r"10\.0\.0\.\d:7001", f"127.0.0.1:{port + 1}", text)
        bundle = tmp_path / "client/tls/client-alice.pem"
        with (
            nginx(tmp_path / "nginx", text),
            library.blocking.open_client(proxy_urls(port), tls_cert=bundle) as client,
        ):
            client.config.put("fps", "25")
            assert client.config.get("fps").value == "25"
