"""A state machine is added to running processes by a rolling deployment."""

from __future__ import annotations

import shutil

import pytest

import paxos
from paxos import typed
from statemachines.edge_config import EdgeConfig
from tests.formation import audit
from tests.golden import release

WITH_AUDIT = ("--machine", "audit=tests.formation.audit:machine")


def note(hosts):
    """Return the number of lines after one more, or None if the state machine does not exist."""
    with paxos.blocking.open_client(hosts.listed("abc").split(","), timeout=60) as client:
        try:
            return typed.BlockingClient(client, "audit").submit(audit.Note("line"))
        except typed.RequestNotKnown:
            return None


def deploy(hosts, names, *options):
    for name in names:
        hosts.kill(name)
        hosts.start(name, *options)
        hosts.healthy("abc")


@pytest.mark.slow
def test_state_machine_is_added_under_load_despite_a_rollback_and_lost_disks(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    with hosts.writing() as writer:
        writer.progresses()
        deploy(hosts, "ab", *WITH_AUDIT)
        assert note(hosts) is None
        assert "audit: not added yet; deployed on nodes 1, 2" in hosts.run("a", "status")
        deploy(hosts, "a")
        assert "audit: not added yet; deployed on node 2" in hosts.run("a", "status")
        hosts.wipe("a")
        hosts.start("a", *WITH_AUDIT)
        hosts.healthy("abc")
        deploy(hosts, "c", *WITH_AUDIT)
        assert hosts.until(lambda: note(hosts)) == 1
        hosts.wipe("b")
        hosts.start("b", *WITH_AUDIT)
        hosts.healthy("abc")
        writer.progresses()
    hosts.until(lambda: "audit" in paxos.cluster.load(hosts.root / "c/cluster.toml").machines)
    hosts.run("c", "backup", hosts.root / "backup")
    hosts.wipe("abc")
    hosts.run("a", "restore", hosts.root / "backup", hosts.root / "a", "--url", hosts.urls["a"])
    hosts.start("a")  # its restored cluster file names the machine
    hosts.start("bc", *WITH_AUDIT)
    assert note(hosts) == 2


@pytest.mark.slow
def test_state_machine_is_added_to_a_release_0_6_cluster_after_the_raise(hosts, tmp_path):
    old, shared = release.V0_6.unpack(tmp_path), tmp_path / "shared"
    options = ["--replicas", "3", "--base-port", str(hosts.port)]
    assert release.run(old, ["init", str(shared), *options]).returncode == 0
    for node, name in enumerate("abc", 1):
        (tmp_path / name).mkdir()
        shutil.copy(shared / "cluster.toml", tmp_path / name)
        shutil.move(shared / f"node-{node}", tmp_path / name)
    hosts.start("abc")
    hosts.healthy("abc")
    assert note(hosts) is None
    hosts.run("a", "snapshot")
    hosts.wipe("a")
    hosts.start("a", *WITH_AUDIT)
    hosts.healthy("abc")
    deploy(hosts, "bc", *WITH_AUDIT)
    assert hosts.until(lambda: note(hosts)) == 1


@pytest.mark.slow
def test_single_node_can_add_a_state_machine_immediately_but_not_remove_it(hosts):
    def open_node(**more):
        machines = {"config": EdgeConfig(), **more}
        return paxos.blocking.open_node(data=hosts.root, url=hosts.urls["a"], machines=machines)

    with open_node() as node, pytest.raises(typed.RequestNotKnown, match="not every member"):
        typed.BlockingClient(node.client, "audit").submit(audit.Note("refused"))
    for count in (1, 2):
        with open_node(audit=audit.machine()) as node:
            assert typed.BlockingClient(node.client, "audit").submit(audit.Note("a")) == count
    with pytest.raises(paxos.ConfigurationInvalid, match="'audit'"), open_node():
        pass
