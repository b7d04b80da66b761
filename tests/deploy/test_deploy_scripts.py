"""``start.sh``, as containers and pods run it, with the archives that the pages make."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml

from paxos import cluster
from paxos.cli.exits import Exit
from paxos.testing.processes import free_base_port
from tests.cli.replicas import END_TIMEOUT_S, READY_TIMEOUT_S, wait_until
from tests.cli.test_cli_service_example import directory_with_paxos
from tests.docs.pages import ROOT

DEPLOY = ROOT / "examples" / "deploy"
HTTP = "0.0.0.0:9101"

pytestmark = pytest.mark.processes


def environment(directory: Path, **more: str) -> dict[str, str]:
    """Return one in which ``paxos`` runs this tree."""
    directory.mkdir(exist_ok=True)
    return os.environ | {"PATH": f"{directory_with_paxos(directory)}:{os.environ['PATH']}"} | more


def found(directory: Path, *hosts: str, port: int, http: str, secure: bool = False) -> list[Path]:
    """Found a cluster and pack archives as the pages say; return these."""
    named = [option for host in hosts for option in ("--host", host)]
    paxos = environment(directory.parent / "bin")
    founding = ["paxos", "init", directory, *named, "--base-port", str(port), "--http", http]
    founding += ["--secure"] * secure
    subprocess.run(founding, env=paxos, stdout=subprocess.PIPE, timeout=60, check=True)
    machines = [directory / f"machine-{number}" for number, _ in enumerate(hosts, 1)]
    for machine in machines:
        subprocess.run(f"tar czf ../{machine.name}.tgz *", shell=True, cwd=machine, check=True)
    return [machine.with_suffix(".tgz") for machine in machines]


def start(archive: Path, data: Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [DEPLOY / "start.sh", archive],
        env=environment(data.parent / "bin", PAXOS_DATA=str(data)),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_containers_find_an_archive_each_of_a_cluster_that_was_founded_once(
    tmp_path: Path,
) -> None:
    file = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    command = file["services"]["found"]["command"][-1].replace("$$", "$")
    command = command.replace("/founding", str(tmp_path / "founding"))
    for _ in range(2):
        subprocess.run(["sh", "-c", command], env=environment(tmp_path / "bin"), check=True)
    ids = set()
    for node in (1, 2, 3):
        (replica,) = file["services"][f"node-{node}"]["command"][1:]
        into = tmp_path / str(node)
        into.mkdir()
        subprocess.run(["tar", "xzf", f"{tmp_path}{replica}", "-C", into], check=True)
        machine = cluster.load(into / "cluster.toml")
        assert machine.data_directory(node).is_dir()
        assert (machine.urls[node], machine.http(node)) == (f"tcp://node-{node}:7001", HTTP)
        ids.add(machine.cluster)
    assert ids == {cluster.load(tmp_path / "founding" / "cluster" / "cluster.toml").cluster}


@pytest.mark.slow
def test_started_replica_begins_from_its_archive_once(tmp_path: Path) -> None:
    port = free_base_port(2)
    http = f"127.0.0.1:{port + 1}"
    (archive,) = found(tmp_path / "f", "127.0.0.1", port=port, http=http)
    (tmp_path / "data").mkdir()
    for _ in range(2):  # the second time without the archive
        replica = start(archive, tmp_path / "data")
        try:
            assert replica.stdout is not None
            assert json.loads(replica.stdout.readline())["event"] == "ready"
            wait_until(lambda: is_ready(http), "the replica serves clients", READY_TIMEOUT_S)
        finally:
            replica.send_signal(signal.SIGTERM)
            replica.communicate(timeout=END_TIMEOUT_S)
        assert replica.returncode == 0
        assert not archive.exists()
    empty = tmp_path / "empty"
    empty.mkdir()
    lost = start(archive, empty)
    _, said = lost.communicate(timeout=END_TIMEOUT_S)
    assert lost.returncode == Exit.USAGE
    assert "holds no replica" in said


def is_ready(http: str) -> bool:
    try:
        with urlopen(f"http://{http}/readyz", timeout=5) as answer:
            return answer.read() == b"ready\n"
    except OSError:  # 503 is one too
        return False
