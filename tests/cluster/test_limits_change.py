"""A node that restarts with new limits replays its log with the old ones, and then changes them."""

import pytest

import paxos
from paxos.cluster import bootstrap_cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.operations import disaster_recovery
from paxos.testing.processes import free_base_port
from statemachines.edge_config.machine import EdgeConfigLimits

LONG = "x" * 500


@pytest.fixture
def file(tmp_path):
    port = free_base_port(1)
    return bootstrap_cluster(tmp_path / "c", replicas=1, machines=DEFAULT_MACHINES, base_port=port)


def start(file, **limits):
    machines = {"config": paxos.EdgeConfig(EdgeConfigLimits(**limits))}
    return paxos.blocking.open_node(file, 1, machines=machines, builtins=True)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_new_limits_apply_to_the_first_command_after_a_restart_and_to_no_earlier_one(
    file, has_snapshot
):
    with start(file) as node:
        node.client.config.put("k", LONG)
        if has_snapshot:
            node.client.take_snapshot(node.url)
    with start(file, value_bytes_max=100) as node:
        with pytest.raises(paxos.CommandFailed, match="100 bytes"):
            node.client.config.put("k", LONG + "rejected")
        assert node.client.config.get("k").value == LONG
    with start(file) as node:
        node.client.config.put("other", LONG)
        assert node.client.config.get("k").value == LONG


def test_disaster_recovery_with_the_default_limits_does_not_apply_a_rejected_write(file):
    with start(file, value_bytes_max=100) as node:
        node.client.config.put("k", "acknowledged")
        with pytest.raises(paxos.CommandFailed):
            node.client.config.put("k", LONG)
        node.client.config.put("last", 1)
    sources = disaster_recovery.read_sources(file, [file.data_directory(1)])
    snapshot = disaster_recovery.build_snapshot(
        file, disaster_recovery.merge_sources(file, sources)
    )
    state = b"".join(part.chunk for part in snapshot.parts() if part.section == "config")
    assert b"acknowledged" in state
    assert LONG.encode() not in state
