"""Helpers that start a stepped cluster and request membership changes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import NodeId
from paxos.core.messages import AdminAnswer, Reconfigure, Status
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines

RolesByNode = dict[NodeId, Part]


def next_configuration(latest: Configuration, parts: RolesByNode) -> Configuration:
    """The configuration that follows ``latest`` with these members, majorities of the voters."""
    members = tuple(
        (latest.member(node) or Member(node, 100 + node))._replace(part=part)
        for node, part in sorted(parts.items())
    )
    voters = [member.voter for member in members if member.part]
    next_node = max(latest.next_node, max(parts) + 1)
    quorums = Quorums.majority(voters)
    return Configuration(latest.version + 1, quorums, members, latest.feature, next_node)


def started(**options: Any) -> tuple[SteppedCluster, NodeId]:
    """A cluster with a leader."""
    cluster = SteppedCluster(machines=machines, **options)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    return cluster, leader


def member_roles(nodes: Iterable[NodeId], learners: Iterable[NodeId] = ()) -> RolesByNode:
    """Return the member roles for the given voters and learners."""
    return dict.fromkeys(nodes, Part.VOTER) | dict.fromkeys(learners, Part.LEARNER)


def request_change(cluster: SteppedCluster, parts: RolesByNode, number: int = 1) -> Configuration:
    """Ask the leader for these members; return the configuration."""
    (leader,) = cluster.leaders()
    wanted = next_configuration(cluster.configuration(leader), parts)
    cluster.send_admin(leader, Reconfigure(number, wanted))
    return wanted


def change(cluster: SteppedCluster, parts: RolesByNode, seconds: float = 3.0) -> AdminAnswer:
    """Request a membership change and return the response."""
    before = len(cluster.admin_responses())
    request_change(cluster, parts)
    end = cluster.now.monotonic + seconds
    while len(cluster.admin_responses()) == before and cluster.now.monotonic < end:
        cluster.run(0.01)
    (answer,) = cluster.admin_responses()[before:]
    return answer


def complete_change(cluster: SteppedCluster, parts: RolesByNode) -> AdminAnswer:
    """Request a membership change and assert that it succeeds."""
    answer = change(cluster, parts)
    assert answer.status == Status.DONE, answer.text
    return answer
