"""Expiring certificates: what commands report, and renewal of the CA before and after expiry."""

from __future__ import annotations

import datetime
import shutil
from pathlib import Path

import pytest

import paxos as library
from paxos.cluster import load
from paxos.testing.processes import free_base_port
from tests.cli.background_writer import writing
from tests.cli.replicas import paxos, replicas
from tests.waiting import wait_until

x509 = pytest.importorskip("cryptography.x509", reason="cryptography is in `secure`")
serialization = pytest.importorskip("cryptography.hazmat.primitives.serialization")


def expire(tls: Path, days: float, pattern: str = "*.pem") -> None:
    """Sign the certificates in ``tls`` again, so that they expire in ``days``."""
    key = serialization.load_pem_private_key((tls / "authority.key").read_bytes(), None)
    ends = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
    begins, pem = ends - datetime.timedelta(days=365), serialization.Encoding.PEM
    for path in tls.glob(pattern):
        data = path.read_bytes()
        for old in x509.load_pem_x509_certificates(data):
            names = (old.issuer, old.subject, old.public_key(), old.serial_number)
            builder = x509.CertificateBuilder(*names, begins, ends, list(old.extensions))
            new = builder.sign(key, old.signature_hash_algorithm)
            data = data.replace(old.public_bytes(pem), new.public_bytes(pem))
        path.write_bytes(data)


@pytest.fixture
def env(tmp_path: Path) -> dict[str, str]:
    port = str(free_base_port(3))
    made = paxos("init", str(tmp_path / "c"), "--replicas", "3", "--secure", "--base-port", port)
    assert made.exit_code == 0
    return {"PAXOS_CONFIG": str(tmp_path / "c/cluster.toml")}


@pytest.mark.parametrize(
    "command",
    [
        *("status", "member list", "member remove 3", "snapshot", "upgrade", "transfer-leader"),
        *("quota", "access log", "explain", "fleet", "bench", "config get a", "config watch a"),
        *("task list", "node list", "lock job -- true", "access grant a read b"),
    ],
)
def test_command_with_an_expired_certificate_prints_the_cause_and_the_fix(
    command: str, env: dict[str, str], tmp_path: Path
) -> None:
    expire(tmp_path / "c/tls", -1, "administrator-*")
    result = paxos(*command.split(), env=env)
    (line,) = result.stderr.splitlines()
    assert (result.exit_code, "has expired" in line, "paxos cert renew" in line) == (2, True, True)


def test_expired_ca_is_reported_and_cannot_issue_certificates(
    env: dict[str, str], tmp_path: Path
) -> None:
    expire(tmp_path / "c/tls", -1)
    assert "authority.pem expired on" in paxos("status", env=env).output
    refused = paxos("cert", "issue", "client", "al", str(tmp_path / "al"), env=env)
    assert (refused.exit_code, "paxos cert renew" in refused.output) == (2, True)
    assert not (tmp_path / "al").exists()


def test_ca_renewal_keeps_other_cas_and_rejects_their_keys(
    env: dict[str, str], tmp_path: Path
) -> None:
    tls, other = tmp_path / "c/tls", tmp_path / "other/tls"
    assert paxos("cert", "init", "--shared", str(other.parent)).exit_code == 0
    expire(tls, 10)
    foreign, key = (other / "authority.pem").read_bytes(), (tls / "authority.key").read_bytes()
    (tls / "authority.pem").write_bytes((tls / "authority.pem").read_bytes() + foreign)
    shutil.copy(other / "authority.key", tls)
    assert "cannot be renewed" in paxos("cert", "renew", env=env).output
    (tls / "authority.key").write_bytes(key)
    assert "renewed the CA" in paxos("cert", "renew", env=env).output
    assert (tls / "authority.pem").read_bytes().endswith(foreign)
    assert "renewed the CA" not in paxos("cert", "renew", env=env).output


@pytest.mark.slow
def test_ca_is_renewed_under_writes_and_again_after_it_has_expired(tmp_path: Path) -> None:
    tls, alice = tmp_path / "c/tls", tmp_path / "alice"
    with replicas(tmp_path / "c", "tcp", 3, "segments", "--secure") as cluster:
        expire(tls, 10)
        assert "with its CA" in cluster("cert", "issue", "client", "alice", str(alice)).output
        cluster.start(*cluster.nodes)
        cluster.leader()
        assert "the certificate of CA" in cluster("status").output
        with writing(load(alice / "cluster.toml")) as writer:
            writer.assert_progress()
            assert cluster("cert", "renew").exit_code == 0
            wait_until(lambda: "expires" not in cluster("status").output, "all nodes reload")
            wait_until(
                lambda: any("no longer trusted" in cluster.log(node) for node in cluster.nodes),
                "connections are reopened",
            )
            writer.assert_progress()
            assert cluster("cert", "renew", "--in", str(alice)).exit_code == 0
            writer.assert_progress()
        assert (alice / "tls/authority.pem").read_bytes() == (tls / "authority.pem").read_bytes()
        for node in cluster.nodes:
            cluster.end(node)
        expire(tls, -1)
        assert cluster("cert", "renew").exit_code == 0
        cluster.start(*cluster.nodes)
        assert cluster("config", "get", "count").stdout.strip() == str(writer.written)


@pytest.mark.slow
@pytest.mark.parametrize("days", [10, -1])
def test_certificate_bundles_work_after_shared_ca_renewal(days: int, tmp_path: Path) -> None:
    shared, tls = ("--shared", str(tmp_path / "ca")), tmp_path / "ca/tls"
    url, admin = f"tls://127.0.0.1:{free_base_port(1)}", tls / "administrator-admin.pem"
    options = {"url": url, "tls_cert": tls / "node-any.pem"}
    assert paxos("cert", "init", *shared).exit_code == 0
    with (
        library.blocking.open_node(data=tmp_path / "node", **options),
        library.blocking.open_client(url, tls_cert=admin) as client,
    ):
        client.config.put("key", 1)
    expire(tls, days)
    old = shutil.copy(admin, tmp_path / "old.pem")
    assert paxos("cert", "renew", *shared).exit_code == 0
    with library.blocking.open_node(data=tmp_path / "node", **options):
        for bundle in (admin, old) if days > 0 else (admin,):
            with library.blocking.open_client(url, tls_cert=bundle) as client:
                assert client.config.get("key").value == 1
