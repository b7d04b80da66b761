"""Commands against a mutual TLS cluster of real processes."""

from __future__ import annotations

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos.cli.options import CONFIG_ENV_VAR
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas, json_lines, paxos, replicas
from tests.waiting import wait_until


@pytest.fixture(scope="module", params=["tcp", "ws"])
def secure(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Replicas]:
    directory = tmp_path_factory.mktemp("secure") / "cluster"
    with replicas(directory, request.param, 3, "segments", "--secure") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


def issued(cluster: Replicas, role: str, name: str, directory: Path) -> dict[str, str]:
    """Issue a certificate and return the environment that uses it."""
    made = cluster("cert", "issue", role, name, str(directory))
    assert made.exit_code == 0, made.output
    return {CONFIG_ENV_VAR: str(directory / "cluster.toml")}


@pytest.mark.slow
def test_commands_work_with_the_generated_tls_cluster_file(secure: Replicas) -> None:
    assert secure("config", "put", "k", "25").exit_code == 0
    assert secure("config", "get", "k").stdout == "25\n"
    assert secure("member", "list").exit_code == 0
    assert secure("task", "list").exit_code == 0
    assert secure("transfer-leader").exit_code == 0
    told = secure("status", "--endpoints", secure.url(1), "--json")
    (document,) = json_lines(told)
    assert [node["reachable"] for node in document["nodes"]] == [True] * 3
    assert document["nodes"][0]["certificate"]["name"] == "node 1"


@pytest.mark.slow
def test_edge_with_upstream_urls_uses_the_certificate_from_the_environment(
    secure: Replicas, tmp_path: Path
) -> None:
    site = issued(secure, "client", "site-7", tmp_path / "site-7")
    command = [sys.executable, "-m", "paxos.cli", "edge", "--upstream", secure.url(1)]
    command += ["--scope", "site-7/", "--data", tmp_path / "edge", "--listen", "tcp://127.0.0.1:0"]
    with subprocess.Popen(command, env=os.environ | site, stdout=subprocess.PIPE) as edge:
        try:
            assert select.select([edge.stdout], [], [], 60)[0], "it never got its first copy"
            assert b'"event":"ready"' in edge.stdout.readline()
        finally:
            edge.terminate()


@pytest.mark.slow
def test_backup_and_restore_keep_a_cluster_secure(secure: Replicas, tmp_path: Path) -> None:
    backup = str(tmp_path / "b")
    assert secure("config", "put", "k", "25").exit_code == 0  # an empty log has no backup
    taken = secure("backup", backup)
    assert taken.exit_code == 0, taken.output
    port = str(free_base_port(1))
    restored = paxos(
        *("restore", backup, str(tmp_path / "new"), "--replicas", "1"), *("--base-port", port)
    )
    assert restored.exit_code == 0, restored.output
    assert (tmp_path / "new" / "tls" / "node-1.pem").exists()
    scheme = secure.url(1).partition(":")[0]
    assert scheme in ("tls", "wss")
    assert f"{scheme}://127.0.0.1:{port}" in restored.output


@pytest.mark.slow
def test_client_certificate_cannot_run_a_node_and_stops_working_when_revoked(
    secure: Replicas, tmp_path: Path
) -> None:
    alice = issued(secure, "client", "alice", tmp_path / "alice")
    assert paxos("config", "put", "by-alice", "1", env=alice).exit_code == 0
    stolen = tmp_path / "alice" / "tls" / "client-alice.pem"
    own = secure.config.parent / "tls" / "node-3.pem"
    proper = own.read_bytes()
    secure.end(3)
    own.write_bytes(stolen.read_bytes())
    secure.spawn(3)
    assert secure.wait_end(3) == 2
    assert "must allow serverAuth" in secure.log(3)
    try:
        # A proxy's certificate passes that self-test. The other nodes refuse it, and keep serving.
        issued(secure, "proxy", "gate", tmp_path / "gate")
        own.write_bytes((tmp_path / "gate" / "tls" / "proxy-gate.pem").read_bytes())
        secure.spawn(3)
        secure.wait_ready(3)
        why = "the certificate of proxy gate is not valid for node 3"
        wait_until(lambda: why in secure.log(1) + secure.log(2), "the others refuse it")
        wait_until(lambda: why in secure.log(3), "it is told why")
        assert secure("config", "put", "k", "26").exit_code == 0
    finally:
        secure.end(3)
        own.write_bytes(proper)
        secure.start(3)
    assert secure("cert", "revoke", "client", "alice").exit_code == 0

    def is_refused() -> bool:
        asked = paxos("config", "get", "k", "--timeout", "1s", env=alice)
        return asked.exit_code != 0 and "its certificate was revoked" in asked.output

    wait_until(is_refused, "alice is refused")
    assert secure("config", "get", "k").exit_code == 0


@pytest.mark.slow
def test_node_reloads_a_renewed_certificate_without_a_restart(secure: Replicas) -> None:
    before = secure.status()[1]["certificate"]["ends"]
    assert secure("cert", "renew", "--days", "20").exit_code == 0

    def is_new() -> bool:
        return str(secure.status()[1]["certificate"]["ends"]) < before

    wait_until(is_new, "node 1 shows the new certificate")
    told = secure("status")
    assert "node 1: the certificate of node 1 expires on" in told.stderr
    assert "this command: the certificate of administrator admin expires on" in told.stderr
    wait_until(lambda: "certificate ends soon" in secure.log(1), "the log says so")
    assert secure("cert", "renew").exit_code == 0


@pytest.mark.slow
def test_node_that_joins_gets_a_certificate_of_its_own(secure: Replicas, tmp_path: Path) -> None:
    url = f"{secure.url(1).partition(':')[0]}://127.0.0.1:{free_base_port(1)}"
    directory = tmp_path / "node-4"
    joined = secure("member", "add", "--as", "learner", "--url", url, str(directory))
    assert joined.exit_code == 0, joined.output
    config = str(directory / "cluster.toml")
    command = [sys.executable, "-m", "paxos.cli", "serve", "--config", config, "--node", "4"]
    log = tmp_path / "log"
    with log.open("wb") as told:
        node = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=told, env=os.environ)
    try:
        wait_until(
            lambda: (secure.status().get(4, {}).get("applied_through") or 0) > 0, "it has caught up"
        )
        # On the node's host, commands present the node's certificate.
        assert paxos("config", "list", "--config", config).exit_code == 0
        assert secure("member", "remove", "4").exit_code == 0
    finally:
        node.kill()
        node.wait()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "warned"),
    [("tcp://0.0.0.0", True), ("ws://0.0.0.0", True), ("tcp://127.0.0.1", False)],
)
def test_node_on_a_non_loopback_plaintext_address_warns_once(
    tmp_path: Path, url: str, warned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_PLAINTEXT", "1")
    with replicas(tmp_path / "c", count=1) as cluster:
        cluster.spawn(1, "--url", f"{url}:{free_base_port(1)}")
        cluster.wait_ready(1)
        cluster.end(1)
        assert cluster.log(1).count("NOT ENCRYPTED") == warned


@pytest.mark.slow
def test_plaintext_urls_of_restore_and_member_commands_become_tls(
    secure: Replicas, tmp_path: Path
) -> None:
    backup, where = str(tmp_path / "b"), f"127.0.0.1:{free_base_port(1)}"
    assert secure("config", "put", "k", "25").exit_code == 0  # an empty log has no backup
    taken = secure("backup", backup)
    assert taken.exit_code == 0, taken.output
    restored = paxos("restore", backup, str(tmp_path / "new"), "--url", f"tcp://{where}")
    assert f"tls://{where}" in restored.output
    url = secure.url(3)
    plain = url.replace("tls:", "tcp:").replace("wss:", "ws:")
    secure("member", "update", "3", "--url", plain, "--priority", "1")
    listed = secure("member", "list", "--json").stdout
    assert url in listed
    assert plain not in listed
    assert secure("member", "update", "3", "--priority", "0").exit_code == 0
    refused = secure("member", "add", "--url", "unix:///run/node", str(tmp_path / "node"))
    assert "a Unix socket cannot verify certificates" in refused.output
    assert not (tmp_path / "node").exists()
