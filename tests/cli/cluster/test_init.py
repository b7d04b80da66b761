"""``paxos init``: what it writes, and what it refuses."""

from __future__ import annotations

import shlex
import tomllib
from pathlib import Path

import pytest

from paxos import cluster
from paxos.cluster.credentials import credentials_of
from paxos.storage.directory import read_identity
from paxos.storage.disk import RealDisk
from tests.cli.replicas import json_lines, paxos


def test_init_writes_the_documented_cluster_file(tmp_path: Path) -> None:
    made = paxos("init", str(tmp_path / "c"), "--replicas", "3")
    assert made.exit_code == 0
    document = tomllib.loads((tmp_path / "c" / "cluster.toml").read_text())
    assert len(document["cluster"]) == 32
    assert [node["id"] for node in document["nodes"]] == [1, 2, 3]
    urls = [f"tcp://127.0.0.1:{port}" for port in (7001, 7002, 7003)]
    assert [node["url"] for node in document["nodes"]] == urls
    for node in document["nodes"]:
        assert not Path(node["data"]).is_absolute()
        assert (tmp_path / "c" / node["data"]).is_dir()
    assert document["machines"] == {
        "config": "statemachines.edge_config:EdgeConfig",
        "tasks": "statemachines.task_log:TaskLog",
    }
    assert document["limits"]["command_bytes_max"] > 0


def test_init_applies_the_transport_and_base_port_options(tmp_path: Path) -> None:
    made = paxos(
        *("init", str(tmp_path), "--replicas", "2", "--transport", "ws"),
        *("--base-port", "9001", "--json"),
    )
    assert made.exit_code == 0
    written = cluster.load(tmp_path / "cluster.toml")
    assert written.urls == {1: "ws://127.0.0.1:9001", 2: "ws://127.0.0.1:9002"}
    (told,) = json_lines(made)
    assert told["cluster_id"] == written.cluster
    assert told["config"] == str(tmp_path / "cluster.toml")
    assert [node["node"] for node in told["nodes"]] == [1, 2]


def test_init_twice_gives_two_different_clusters(tmp_path: Path) -> None:
    for name in ("a", "b"):
        assert paxos("init", str(tmp_path / name), "--replicas", "1").exit_code == 0
    one, other = (cluster.load(tmp_path / name / "cluster.toml") for name in ("a", "b"))
    assert one.cluster != other.cluster
    assert one.node(1).incarnation != other.node(1).incarnation


def test_init_of_a_directory_that_is_not_empty_exits_2_and_changes_nothing(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    made = paxos("init", str(tmp_path), "--replicas", "3")
    assert made.exit_code == 2
    assert "not an empty directory" in made.output
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]


def test_init_adds_a_custom_state_machine_to_the_defaults(tmp_path: Path) -> None:
    made = paxos("init", str(tmp_path), "--replicas", "1", "--machine", "jobs=my.module:Jobs")
    assert made.exit_code == 0
    machines = cluster.load(tmp_path / "cluster.toml").machines
    assert machines["jobs"] == "my.module:Jobs"
    assert "config" in machines


@pytest.mark.parametrize(
    ("options", "culprit"),
    [
        (["--replicas", "0"], "--replicas"),
        (["--replicas", "10"], "--replicas"),
        ([], "--replicas"),
        (["--replicas", "3", "--base-port", "65535"], "port"),
        (["--replicas", "3", "--transport", "udp"], "udp"),
        (["--replicas", "3", "--machine", "jobs"], "'jobs'"),
        (["--replicas", "3", "--machine", "jobs=nonsense"], "module:Class"),
    ],
)
def test_init_with_invalid_options_exits_2_and_creates_nothing(
    tmp_path: Path, options: list[str], culprit: str
) -> None:
    made = paxos("init", str(tmp_path / "c"), *options)
    assert made.exit_code == 2
    assert culprit in made.output
    assert not (tmp_path / "c").exists()


def test_init_in_an_unwritable_path_exits_2(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    made = paxos("init", str(tmp_path / "file" / "c"), "--replicas", "1")
    assert made.exit_code == 2
    assert "file" in made.output


def test_init_with_several_hosts_creates_a_bundle_per_host(tmp_path: Path) -> None:
    hosts = ("--host", "a.example", "--host", "b.example", "--http", "0.0.0.0:9101")
    made = paxos("init", str(tmp_path), *hosts, "--base-port", "7100", "--secure")
    assert made.exit_code == 0, made.output
    assert f"{tmp_path}/machine-2: move it to b.example" in made.stdout
    here = cluster.load(tmp_path / "cluster.toml")
    assert here.urls == {1: "tls://a.example:7100", 2: "tls://b.example:7100"}
    assert not here.data_directory(1).exists()
    files = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*.pem")}
    for node in (1, 2):
        machine = cluster.load(tmp_path / f"machine-{node}" / "cluster.toml")
        assert machine.urls == here.urls
        assert machine.http(node) == "0.0.0.0:9101"
        assert read_identity(RealDisk(), machine.data_directory(node)) == machine.identity(node)
        assert credentials_of(machine, node)().own.is_node(node)
        assert credentials_of(machine)().own.is_node(node)  # used by the CLI there
        files -= {f"machine-{node}/tls/{name}.pem" for name in ("authority", f"node-{node}")}
    assert files == {"tls/authority.pem", "tls/administrator-admin.pem"}
    assert credentials_of(here)().own.name == "admin"


def test_init_host_option_accepts_names_and_addresses_but_not_urls(tmp_path: Path) -> None:
    made = paxos("init", str(tmp_path / "c"), "--host", "a.example, 10.0.0.7", "--host", "fd00::3")
    assert made.exit_code == 0, made.output
    assert list(cluster.load(tmp_path / "c" / "cluster.toml").urls.values()) == [
        f"tcp://{host}:7001" for host in ("a.example", "10.0.0.7", "[fd00::3]")
    ]
    for host in ("a.example:7001", "tcp://a.example:7001", "a b"):
        refused = paxos("init", str(tmp_path / "d"), "--host", host)
        assert (refused.exit_code, "is not a host name or address" in refused.stderr) == (2, True)


def test_init_shell_quotes_paths_in_printed_commands(tmp_path: Path) -> None:
    made = paxos("init", str(tmp_path / "my cluster"), "--replicas", "1")
    words = shlex.split(made.stdout.splitlines()[1], comments=True)
    assert words[3] == str(tmp_path / "my cluster" / "cluster.toml")


@pytest.mark.parametrize("options", [[], ["--replicas", "1", "--host", "a.example"]])
def test_init_requires_exactly_one_of_replicas_and_host(tmp_path: Path, options: list[str]) -> None:
    made = paxos("init", str(tmp_path / "c"), *options)
    assert made.exit_code == 2
    assert "give --replicas for this machine, or --host for each of several" in made.stderr


@pytest.mark.parametrize(("replicas", "http"), [("1", "9101"), ("3", "127.0.0.1:65534")])
def test_init_rejects_an_invalid_http_address_or_port_range(
    tmp_path: Path, replicas: str, http: str
) -> None:
    made = paxos("init", str(tmp_path / "c"), "--replicas", replicas, "--http", http)
    assert (made.exit_code, "http" in made.stderr) == (2, True)
    assert not (tmp_path / "c").exists()


def test_init_assigns_consecutive_http_ports_to_local_replicas(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path), "--replicas", "3", "--http", "[::1]:9101").exit_code == 0
    file = cluster.load(tmp_path / "cluster.toml")
    assert [file.http(node) for node in file.urls] == ["[::1]:9101", "[::1]:9102", "[::1]:9103"]
