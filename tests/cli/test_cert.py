"""``paxos init --secure`` and ``paxos cert``: what they write, and what they refuse."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos import blocking, cluster
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cluster.credentials import credentials_of
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority
from paxos.security.certificates import read_san_hosts
from paxos.security.revocation import read_revocation_list
from paxos.testing.processes import free_base_port
from tests.cli.replicas import json_lines, paxos


@pytest.fixture
def founded(tmp_path: Path) -> Path:
    made = paxos("init", str(tmp_path / "c"), "--replicas", "3", "--secure")
    assert made.exit_code == 0, made.output
    return tmp_path / "c" / "cluster.toml"


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Path]:
    port = str(free_base_port(1))
    made = paxos("init", str(tmp_path / "c"), "--replicas", "1", "--secure", "--base-port", port)
    assert made.exit_code == 0, made.output
    with blocking.open_node(tmp_path / "c" / "cluster.toml", 1):
        yield tmp_path / "c" / "cluster.toml"


def cert(config: Path, *arguments: str) -> list[dict[str, str]]:
    """Run ``paxos cert`` on a cluster, and return what it printed."""
    done = paxos("cert", *arguments, "--config", str(config), "--json")
    assert done.exit_code == 0, done.output
    return json_lines(done)


def test_secure_init_issues_node_and_administrator_certificates(founded: Path) -> None:
    file = cluster.load(founded)
    assert file.urls == {node: f"tls://127.0.0.1:700{node}" for node in (1, 2, 3)}
    shown = [credentials_of(file, node)().own for node in (None, 1, 2, 3)]
    assert list(map(str, shown)) == ["administrator admin", "node 1", "node 2", "node 3"]
    assert all(not each.fault and each.ends > time.time() + 364 * 86_400 for each in shown)


@pytest.mark.parametrize("leftover", ["cluster.tmp", "cluster.toml.tmp"])
def test_cert_init_succeeds_after_an_interrupted_write(tmp_path: Path, leftover: str) -> None:
    assert paxos("init", str(tmp_path), "--replicas", "1").exit_code == 0
    (tmp_path / leftover).write_text("torn")
    done = paxos("cert", "init", "--config", str(tmp_path / "cluster.toml"))
    assert done.exit_code == 0, done.output
    assert cluster.load(tmp_path / "cluster.toml").tls is not None


def test_private_key_files_have_mode_0600(founded: Path) -> None:
    holding = [path for path in founded.parent.rglob("*") if path.is_file()]
    keys = [path for path in holding if b"PRIVATE KEY" in path.read_bytes()]
    assert len(keys) == 5
    assert {path.stat().st_mode & 0o777 for path in keys} == {0o600}


def test_secure_cluster_over_websocket_listens_on_wss(tmp_path: Path) -> None:
    made = paxos("init", str(tmp_path), "--replicas", "1", "--secure", "--transport", "ws")
    assert made.exit_code == 0
    assert cluster.load(tmp_path / "cluster.toml").urls == {1: "wss://127.0.0.1:7001"}


def test_issued_client_directory_is_complete_but_lacks_the_ca_key(
    founded: Path, tmp_path: Path
) -> None:
    (told,) = cert(founded, "issue", "client", "alice", str(tmp_path / "alice"), "--days", "10")
    assert (told["role"], told["name"], told["state"]) == ("client", "alice", "ends soon")
    file = cluster.load(tmp_path / "alice" / "cluster.toml")
    assert str(credentials_of(file)().own) == "client alice"
    assert not (tmp_path / "alice" / "tls" / "authority.key").exists()
    # The client cannot issue certificates.
    refused = paxos("cert", "issue", "node", "1", str(tmp_path / "n"), "--config", str(file.path))
    assert refused.exit_code == 2
    assert "the CA's private key is missing" in refused.output
    assert not (tmp_path / "n").exists()


def test_issued_directory_omits_the_proxy_password(founded: Path, tmp_path: Path) -> None:
    proxy = 'connect_proxy = "http://u:secret@proxy"'
    founded.write_text(founded.read_text().replace('# connect_proxy = ""', proxy))
    assert cluster.load(founded).serving.connect_proxy
    cert(founded, "issue", "client", "alice", str(tmp_path / "alice"))
    assert "secret" not in (tmp_path / "alice" / "cluster.toml").read_text()


def test_renew_replaces_existing_certificates(founded: Path, tmp_path: Path) -> None:
    before = Path(founded.parent / "tls" / "node-1.pem").read_bytes()
    told = cert(founded, "renew", "--days", "700")
    assert [each["name"] for each in told] == ["1", "2", "3", "admin"]
    assert Path(told[0]["file"]).read_bytes() != before
    assert credentials_of(cluster.load(founded), 1)().own.ends > time.time() + 699 * 86_400
    cert(founded, "issue", "worker", "w", str(tmp_path / "w"))
    (again,) = cert(founded, "renew", "--in", str(tmp_path / "w"))
    assert again["file"] == str(tmp_path / "w" / "tls" / "worker-w.pem")


@pytest.mark.slow
def test_revoke_affects_only_existing_certificates_of_that_name(
    running: Path, tmp_path: Path
) -> None:
    cert(running, "issue", "client", "alice", str(tmp_path / "alice"))
    cert(running, "renew", "--in", str(tmp_path / "alice"))
    gone = cert(running, "revoke", "client", "alice")
    assert [each["state"] for each in gone] == ["revoked"] * 2
    states = {each["serial"]: each["state"] for each in cert(running, "list")}
    assert [states[each["serial"]] for each in gone] == ["revoked"] * 2
    assert list(states.values()).count("counts") == 2
    again = paxos("cert", "revoke", "client", "alice", "--config", str(running))
    assert again.exit_code == 1
    # A certificate issued afterwards is valid.
    (new,) = cert(running, "issue", "client", "alice", str(tmp_path / "alice"))
    assert cert(running, "list")[-1]["state"] == new["state"] == "counts"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.slow
def test_revoke_appends_to_a_list_without_a_trailing_newline(
    running: Path, tmp_path: Path, encoding: str
) -> None:
    cert(running, "issue", "client", "alice", str(tmp_path / "alice"))
    revoked = running.parent / "tls" / "revoked.txt"
    revoked.write_text("# who left", encoding=encoding)
    revoked.chmod(0o644)
    (gone,) = cert(running, "revoke", "client", "alice")
    assert list(read_revocation_list(revoked)) == [gone["serial"]]
    assert revoked.stat().st_mode & 0o777 == 0o644


def test_revoke_without_the_cluster_fails_and_changes_nothing(tmp_path: Path) -> None:
    shared = ("--shared", str(tmp_path / "ca"))
    assert paxos("cert", "init", *shared).exit_code == 0
    (issued,) = json_lines(paxos("cert", "issue", "client", "al", str(tmp_path), *shared, "--json"))
    down = ("--endpoints", f"tls://127.0.0.1:{free_base_port(1)}", "--timeout", "0.1")
    for options, status in (((), 2), (down, 4)):
        failed = paxos("cert", "revoke", "client", "al", *shared, *options)
        assert (failed.exit_code, "revoked" in failed.output) == (status, False)
    assert issued["serial"] in failed.stderr
    assert "revoked" not in paxos("cert", "list", *shared).output


def test_certificates_can_be_added_to_a_utf_16_cluster_file(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path), "--replicas", "1").exit_code == 0
    config = tmp_path / "cluster.toml"
    config.write_text(config.read_text(), encoding="utf-16")
    assert paxos("cert", "init", "--config", str(config)).exit_code == 0
    assert credentials_of(cluster.load(config))().own.name == "admin"


def test_cert_list_without_a_ca_exits_2_with_a_hint(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path / "c"), "--replicas", "1").exit_code == 0
    environment = {CONFIG_ENV_VAR: str(tmp_path / "c" / "cluster.toml")}
    listed = paxos("cert", "list", env=environment)
    assert listed.exit_code == 2
    assert "Run this where the CA was created" in listed.output


def test_restored_cluster_inherits_tls(founded: Path, tmp_path: Path) -> None:
    from paxos.cli.data.bootstrap_options import ClusterSpec

    like = cluster.load(founded)
    wanted = ClusterSpec(tmp_path / "new", ("tcp://127.0.0.1:7001",), "segments")
    assert wanted.bootstrap_plan(like).urls == ("tls://127.0.0.1:7001",)
    assert wanted.bootstrap_plan(cluster.load(plain(tmp_path))).urls == ("tcp://127.0.0.1:7001",)


def plain(directory: Path) -> Path:
    assert paxos("init", str(directory / "plain"), "--replicas", "1").exit_code == 0
    return directory / "plain" / "cluster.toml"


def test_certificate_never_outlives_its_ca(founded: Path) -> None:
    file = cluster.load(founded)
    made = Authority(founded.parent, file.cluster).issue(Role.CLIENT, "old", days=5000)
    assert made.expires_at < time.time() + 3651 * 86_400


@pytest.mark.parametrize(
    ("options", "hosts"),
    [
        ((), ["localhost", "127.0.0.1", "::1"]),
        (("--host", "*.example.com", "--host", "10.0.0.5"), ["*.example.com", "10.0.0.5"]),
    ],
)
def test_gateway_certificate_keeps_its_hosts_when_renewed(founded, tmp_path, options, hosts):
    (issued,) = cert(founded, "issue", "gateway", "gw", str(tmp_path / "gw"), *options)
    (renewed,) = cert(founded, "renew", "--in", str(tmp_path / "gw"))
    assert renewed["serial"] != issued["serial"]
    assert read_san_hosts(Path(renewed["file"]).read_bytes()) == hosts


@pytest.mark.parametrize(
    ("role", "host", "text"),
    [("client", "a", "only for a gateway"), ("gateway", "a:2379", "without a scheme or port")],
)
def test_unusable_host_is_refused_before_anything_is_written(founded, tmp_path, role, host, text):
    directory = tmp_path / "gw"
    done = paxos(
        "cert", "issue", role, "gw", str(directory), "--host", host, "--config", str(founded)
    )
    assert done.exit_code == 2
    assert text in done.output
    assert not directory.exists()
