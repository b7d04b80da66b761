"""Restored and joining nodes keep the transport, storage and monitoring of their cluster."""

from __future__ import annotations

import pytest

from paxos import cluster
from paxos.operations.join_directory import make_directory
from tests.cli.replicas import json_lines, paxos

LOCAL = "--replicas 3 --http 127.0.0.1:9101"
HOSTS = "--host a.invalid --host b.invalid --http 0.0.0.0:9101"


def init(tmp_path, options):
    assert paxos("init", str(tmp_path / "old"), *options.split()).exit_code == 0
    return cluster.load(tmp_path / "old" / "cluster.toml")


@pytest.fixture
def restore(backup, tmp_path):
    def run(old, options):
        like = ["--like", str(init(tmp_path, old).path)]
        done = paxos(
            "restore", str(backup), str(tmp_path / "new"), *like, *options.split(), "--json"
        )
        assert done.exit_code == 0, done.output
        return cluster.load(json_lines(done)[0]["config"])

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "options", "url", "storage"),
    [
        ("--transport ws --storage sqlite", "", "ws://127.0.0.1:7001", "sqlite"),
        ("--transport ws --secure", "", "wss://127.0.0.1:7001", "segments"),
        (
            "--transport ws --storage sqlite",
            "--transport tcp --storage segments",
            "tcp://127.0.0.1:7001",
            "segments",
        ),
    ],
)
def test_restore_keeps_transport_and_storage_unless_overridden(restore, old, options, url, storage):
    made = restore(f"--replicas 1 {old}", f"--replicas 1 {options}")
    assert (made.nodes[0].url, made.storage) == (url, storage)


@pytest.mark.parametrize(
    ("old", "options", "http"),
    [
        (LOCAL, "--replicas 2", ["127.0.0.1:9101", "127.0.0.1:9102"]),
        (LOCAL, "--replicas 2 --base-port 7004", ["127.0.0.1:9104", "127.0.0.1:9105"]),
        (LOCAL, "--replicas 2 --http [::1]:9201", ["[::1]:9201", "[::1]:9202"]),
        (LOCAL, "--replicas 1 --http=", [""]),
        (HOSTS, "--replicas 2", ["0.0.0.0:9101", "0.0.0.0:9102"]),
        (HOSTS, "--host c.invalid,d.invalid", ["0.0.0.0:9101"] * 2),
        ("--replicas 1", "--replicas 1", [""]),
    ],
)
def test_restored_nodes_have_monitoring_addresses_that_do_not_collide(restore, old, options, http):
    made = restore(old, options)
    assert [made.http(entry.id) for entry in made.nodes] == http


def test_restore_makes_a_directory_for_each_host(restore):
    made = restore("--replicas 1 --secure", "--host c.invalid --host d.invalid")
    assert list(made.urls.values()) == ["tls://c.invalid:7001", "tls://d.invalid:7001"]
    second = made.path.parent / "machine-2"
    assert (second / "tls" / "node-2.pem").exists()
    assert paxos("scrub", str(second / "node-2")).exit_code == 0


@pytest.mark.parametrize(
    ("old", "url", "replaced", "http"),
    [
        (LOCAL, "tcp://127.0.0.1:7002", 2, "127.0.0.1:9102"),
        (LOCAL, "tcp://127.0.0.1:7004", 2, "127.0.0.1:9104"),
        (LOCAL, "tcp://127.0.0.1:7004", None, "127.0.0.1:9104"),
        (LOCAL, "tcp://c.invalid:7001", None, "127.0.0.1:9101"),
        ("--replicas 2 --http 127.0.0.1:7003", "tcp://127.0.0.1:6999", None, "127.0.0.1:7005"),
        ("--replicas 1 --http 127.0.0.1:9101", "tcp://127.0.0.1:7002", None, "127.0.0.1:9102"),
        (HOSTS, "tcp://c.invalid:7005", 2, "0.0.0.0:9101"),
        ("--replicas 3", "tcp://127.0.0.1:7003", 3, ""),
    ],
)
def test_joining_node_has_a_monitoring_address(tmp_path, old, url, replaced, http):
    file = init(tmp_path, old)
    latest = file.configurations().latest
    new = make_directory(file, latest, tmp_path / "new", url, replaced_node=replaced)
    assert cluster.load(new.file.path).http(new.entry.id) == http
