"""``paxos doctor`` before a cluster runs, and while it does."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from paxos import connect
from paxos.blocking import open_node
from paxos.cli.cluster import doctor
from paxos.errors import NoReplicaReachable
from paxos.net.peer_identity import Role
from paxos.operations import diagnostics, preflight
from paxos.security.authority import Authority
from paxos.testing.processes import free_base_port
from tests.cli.replicas import json_lines, paxos, replicas


def test_doctor_runs_local_checks_before_the_first_start(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path / "c"), "--replicas", "3", "--secure").exit_code == 0
    seen = paxos("doctor", "--config", str(tmp_path / "c" / "cluster.toml"), "--json")
    looked_at = [check["what"] for check in json_lines(seen)[0]["checks"]]
    assert looked_at[0] == "addresses"
    assert {"open files", "disk of node 3", "certificate of node 2"} <= set(looked_at)
    assert "no replica responded" in seen.stderr


@pytest.mark.slow
def test_doctor_reports_an_unreachable_voter_and_exits_1(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=3) as cluster:
        cluster.start(1, 2)
        cluster.leader()
        seen = cluster("doctor")
        assert seen.exit_code == 1
        assert "replicas: voter 3 is unreachable" in seen.stderr
        assert "2 of 3 responded" in seen.stdout
        assert "has no archive" in seen.stderr and "PAXOS_ARCHIVE" in seen.stderr
        assert "2 within 0.0 s of this one" in seen.stdout


@pytest.mark.slow
def test_doctor_fails_if_a_later_request_gets_no_response(tmp_path, monkeypatch):
    class SilentCluster:
        async def status(self, _url):
            return "no response"

    async def time_out(*_):
        return None

    monkeypatch.setattr(doctor, "status_client", lambda *_, **__: SilentCluster())
    monkeypatch.setattr(doctor, "read_held_sites", time_out)
    with replicas(tmp_path / "c", count=1) as cluster:
        cluster.start(1)
        cluster.leader()
        seen = cluster("doctor", "--json")
    findings = {each["what"]: each["findings"] for each in json_lines(seen)[0]["checks"]}
    assert seen.exit_code == 1
    assert "node 1 did not report its clock" in findings["clocks"][0]["text"]
    assert "--timeout" in findings["edge sites"][0]["remedy"]


@pytest.fixture
def secure_file(tmp_path):
    assert paxos("init", str(tmp_path / "c"), "--replicas", "3", "--secure").exit_code == 0
    return str(tmp_path / "c" / "cluster.toml")


@pytest.mark.parametrize(
    ("command", "timeout_s"),
    [("doctor --timeout 30", 30), ("doctor", 10), ("status --timeout 30", 30), ("status", 2)],
)
def test_status_requests_use_the_given_or_default_timeout(
    secure_file, monkeypatch, command, timeout_s
):
    timeouts = set()

    async def no_answer(_url, *, timeout, **_):  # noqa: ASYNC109 - the signature that it replaces
        timeouts.add(timeout)
        raise NoReplicaReachable("no answer")

    monkeypatch.setattr(connect, "node_status", no_answer)
    paxos(*command.split(), "--config", secure_file)
    assert timeouts == {timeout_s}


def test_doctor_reports_a_local_certificate_that_is_unusable(secure_file, monkeypatch):
    async def no_answer(*_, **__):
        raise NoReplicaReachable("no answer")

    monkeypatch.setattr(connect, "node_status", no_answer)
    tls = Path(secure_file).with_name("tls")
    (tls / "node-1.pem").unlink()  # as on another node's machine
    (tls / "node-2.pem").write_text("truncated")
    assert Authority(tls.parent, "").revoke(Role.NODE, "3")
    seen = paxos("doctor", "--config", secure_file)
    assert "certificate of node 1" not in seen.output
    assert "node-2.pem: does not contain" in seen.stderr
    assert "node 3: its certificate was revoked" in seen.stderr


def test_doctor_lists_a_certificate_that_the_nodes_share_once(secure_file, monkeypatch):
    async def no_answer(*_, **__):
        raise NoReplicaReachable("no answer")

    monkeypatch.setattr(connect, "node_status", no_answer)
    result = preflight.PreflightResult("certificate of node any", "valid")
    monkeypatch.setattr(preflight, "check_certificate", lambda *_: result)
    assert paxos("doctor", "--config", secure_file).output.count(result.subject) == 1


@pytest.mark.slow
def test_doctor_ignores_the_files_of_a_removed_node(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", "tcp", 3, "segments", "--secure") as cluster:
        cluster.start(1, 2)
        cluster.leader()
        assert cluster("member", "remove", "3").exit_code == 0
        checks = [check["what"] for check in json_lines(cluster("doctor", "--json"))[0]["checks"]]
    assert "certificate of node 2" in checks
    assert [each for each in checks if "node 3" in each] == []


@pytest.fixture
def stopped_peers(monkeypatch):
    async def no_answer(*_, **__):
        raise NoReplicaReachable("no answer")

    monkeypatch.setattr(connect, "node_status", no_answer)
    monkeypatch.setenv("PAXOS_PEERS", "tcp://127.0.0.1:7001")


@pytest.mark.usefixtures("stopped_peers")
@pytest.mark.parametrize("directory", [".", "not/yet/created"])
def test_doctor_checks_the_disk_before_the_first_start_from_peers(tmp_path, monkeypatch, directory):
    (volume := tmp_path / "volume").mkdir()
    (tmp_path / "mounts").write_text(f"tmpfs {volume} tmpfs rw 0 0\n")
    monkeypatch.setattr(preflight, "MOUNT_TABLE_PATH", tmp_path / "mounts")
    monkeypatch.setenv("PAXOS_DATA", str(volume / directory))
    seen = paxos("doctor")
    assert seen.exit_code == 1
    assert "a reboot loses" in seen.stderr
    assert "open files" in seen.stdout
    assert list(volume.iterdir()) == []


@pytest.mark.usefixtures("stopped_peers")
def test_doctor_reports_a_data_directory_that_cannot_be_written(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setenv("PAXOS_DATA", str(tmp_path / "file" / "a"))
    seen = paxos("doctor", "--json")
    assert seen.exit_code == 1
    assert "Not a directory" in json_lines(seen)[0]["checks"][-1]["findings"][0]["text"]


@pytest.mark.usefixtures("stopped_peers")
def test_doctor_says_what_it_did_not_check():
    seen = paxos("doctor")
    assert "this machine was not checked" in seen.stderr and "PAXOS_DATA" in seen.stderr
    assert "the cluster was not checked" in seen.stderr


@pytest.mark.usefixtures("stopped_peers")
def test_doctor_validates_the_variables_unless_it_is_given_a_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_DATA", str(tmp_path))
    monkeypatch.setenv("PAXOS_URL", "tcp://127.0.0.1:7001")
    monkeypatch.setenv("PAXOS_LISTN", "tcp://127.0.0.1:7001")
    assert "PAXOS_LISTEN?" in paxos("doctor").stderr
    monkeypatch.setenv("PAXOS_LISTEN", "bad")
    seen = paxos("doctor")
    assert seen.exit_code == 1 and "PAXOS_LISTEN" in seen.stderr
    remote = paxos("doctor", "--endpoints", "tcp://127.0.0.1:7001", "--json")
    checks = [each["what"] for each in json_lines(remote)[0]["checks"]]
    assert (remote.exit_code, checks) == (1, ["replicas"])


@pytest.mark.usefixtures("stopped_peers")
def test_doctor_reports_a_busy_port_and_an_unwritable_archive(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setenv("PAXOS_DATA", str(tmp_path / "a"))

    def problems(archive):
        monkeypatch.setenv("PAXOS_ARCHIVE", str(tmp_path / archive))
        checks = json_lines(paxos("doctor", "--json"))[0]["checks"]
        return {each["what"] for each in checks if each["findings"]} - {"disk", "open files"}

    with socket.create_server(("127.0.0.1", 0)) as server:
        for name in ("PAXOS_URL", "PAXOS_PEERS"):
            monkeypatch.setenv(name, f"tcp://127.0.0.1:{server.getsockname()[1]}")
        assert problems("file/archive") == {"port", "archive access"}
    assert problems("new/archive") == set()
    assert list(tmp_path.iterdir()) == [tmp_path / "file"]


def test_disk_check_needs_no_permission_in_the_parent_directory(tmp_path, monkeypatch):
    def deny(_):
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(preflight, "_fsync_latency_s", deny)
    absent = preflight.check_disk("disk", tmp_path / "created-by-systemd")
    assert "GiB free" in absent.summary and "cannot create" in absent.summary
    assert "Permission denied" not in str(absent.diagnostics)
    assert "Permission denied" in str(preflight.check_disk("disk", tmp_path).diagnostics)


def test_disk_check_reports_a_symbolic_link_loop(tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    assert "symbolic links" in preflight.check_disk("disk", tmp_path / "loop").diagnostics[0].text


@pytest.mark.slow
@pytest.mark.parametrize("has_archive", [False, True])
def test_doctor_names_tasks_without_a_worker_and_knows_what_prevents_a_new_cluster(
    tmp_path, monkeypatch, has_archive
):
    monkeypatch.setattr(diagnostics, "ENQUEUED_WARNING_S", -1)
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    options = {"archive": str(tmp_path / "archive")} if has_archive else {}
    with open_node(
        data=tmp_path / "a", url=url, peers=[url], machines={}, builtins=True, **options
    ):
        submitted = paxos("task", "submit", "t", "x", "--kind", "mail", "--endpoints", url)
        assert submitted.exit_code == 0, submitted.output
        seen = paxos("doctor", "--json", "--endpoints", url)
        checked = paxos("status", "--check", "--endpoints", url)
    assert (seen.exit_code, "1 of kind mail" in seen.stdout) == (0, True)
    assert (checked.exit_code, "1 of kind mail" in checked.stderr) == (0, True)
    assert ("which form a new cluster" in seen.stdout) != has_archive
