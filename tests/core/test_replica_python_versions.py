"""With mixed Python versions, only a replica on the most common version may lead."""

from __future__ import annotations

import pytest

from paxos.core.config import FEATURE
from paxos.core.events import PeerConnected
from paxos.core.ids import NodeId
from paxos.testing.stepped import SteppedCluster
from tests.core.consensus.membership_helpers import started

MAJORITY = "3.13"


def announce_versions(cluster: SteppedCluster, pythons: dict[NodeId, str]) -> None:
    """Announce Python versions as the handshake does: empty if both peers run the same one."""
    for node, mine in pythons.items():
        for other, theirs in pythons.items():
            if other != node:
                python = "" if theirs == mine else theirs
                cluster.handle(node, PeerConnected(cluster.identity[other], FEATURE, python))


def leaders(cluster: SteppedCluster) -> list[NodeId]:
    return [node for node, replica in cluster.replicas.items() if replica.proposer.leading]


def test_leader_on_a_minority_python_version_steps_down() -> None:
    cluster, leader = started()
    others = [node for node in (1, 2, 3) if node != leader]
    announce_versions(cluster, {leader: "3.11", others[0]: "3.11", others[1]: MAJORITY})
    cluster.run(2.0)
    assert leaders(cluster) == [leader]
    announce_versions(cluster, {leader: "3.11", others[0]: MAJORITY, others[1]: MAJORITY})
    cluster.run(5.0)
    (successor,) = leaders(cluster)
    assert successor in others


@pytest.mark.parametrize("pythons", [("3.11", "3.12", "3.13"), ("3.12", "3.12", "3.12")])
def test_leader_keeps_leading_unless_another_python_version_is_more_common(
    pythons: tuple[str, str, str],
) -> None:
    cluster, leader = started()
    announce_versions(cluster, dict(zip((1, 2, 3), pythons, strict=True)))
    cluster.run(3.0)
    assert leaders(cluster) == [leader]
