"""Operator commands on a cluster that started from a peer list, and moving a cluster to one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import paxos
from paxos.core.config import FEATURE
from statemachines.edge_config import EdgeConfig
from tests.formation.deployment import Deployment
from tests.golden import release

pytestmark = pytest.mark.slow

MACHINE = "config=statemachines.edge_config:EdgeConfig"


def test_commands_find_the_cluster_from_a_nodes_environment_variables(hosts: Deployment) -> None:
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.wipe("a")
    hosts.start("a")
    hosts.healthy("abc")
    hosts.run("a", "status", "--check")
    assert "3 of 3 responded" in hosts.run("b", "doctor", "--json", status=None)
    hosts.run("a", "upgrade")
    hosts.run("d", "transfer-leader")  # from a host that has only the peer list

    hosts.run("b", "member", "update", "4", "--as", "learner")
    hosts.kill("a")
    hosts.start("a")
    hosts.until(lambda: '"event":"ready"' in hosts.log("a"))
    assert "4     learner" in hosts.run("a", "member", "list")
    hosts.run("a", "member", "promote", "4")

    hosts.run("a", "member", "add", hosts.root / "d", "--url", hosts.urls["d"], "--as", "learner")
    hosts.start("d")
    hosts.run("a", "member", "promote", "5")
    hosts.healthy("abcd")


def test_restoring_an_embedded_nodes_backup_requires_the_machine_option(hosts: Deployment) -> None:
    def open_node(name: str) -> paxos.blocking.BlockingNode:  # type: ignore[name-defined]
        machines = {"config": EdgeConfig()}
        return paxos.blocking.open_node(
            data=hosts.root / name, url=hosts.urls[name], machines=machines
        )

    with open_node("a") as node:
        node.client.config.put("key", "kept")
        hosts.run("a", "backup", hosts.root / "with-file")
        hosts.run("a", "backup", hosts.root / "without-file", "--endpoints", hosts.urls["a"])
    for backup, name in (("with-file", "b"), ("without-file", "c")):
        words = ("restore", hosts.root / backup, hosts.root / name, "--url", hosts.urls[name])
        if backup == "with-file":  # it records that the program made this machine
            assert "--machine config=" in hosts.run(name, *words, status=2)
            hosts.run(name, *words, "--machine", MACHINE)
        else:
            assert "using default settings" in hosts.run(name, *words)
        with open_node(name) as node:
            assert node.client.config.get("key").value == "kept"


def test_cluster_of_the_latest_release_moves_to_a_peer_list_under_load(
    hosts: Deployment, tmp_path: Path
) -> None:
    old, shared = release.LATEST.unpack(tmp_path), tmp_path / "shared"
    options = ["--replicas", "3", "--base-port", str(hosts.port), "--storage", "sqlite"]
    assert release.run(old, ["init", str(shared), *options]).returncode == 0
    for node, name in enumerate("abc", 1):
        (tmp_path / name).mkdir()
        config = shutil.copy(shared / "cluster.toml", tmp_path / name)
        shutil.move(shared / f"node-{node}", tmp_path / name)
        command = ["serve", "--config", str(config), "--node", str(node)]
        hosts.launch(name, command, release.environment(old))
    with hosts.writing() as writer:
        cluster, ids = hosts.healthy("abc")
        for name in "abc":
            hosts.kill(name)
            writer.progresses()
            hosts.start(name, "--cluster", cluster)
            assert hosts.healthy("abc") == (cluster, ids)
        hosts.wipe("a")
        hosts.start("a", "--cluster", cluster)
        assert hosts.healthy("abc")[1]["a"] == 4
        assert paxos.cluster.load(tmp_path / "a" / "cluster.toml").storage == "sqlite"
        hosts.run("a", "upgrade")
        assert f"feature {FEATURE}" in hosts.run("a", "member", "list")
        writer.progresses()
