"""Linearizable reads need no writes, so they remain available and correct on full disks."""

from __future__ import annotations

import pytest

from paxos.core.consensus.value import NOOP
from paxos.core.events import DiskFull, ReadsRequested, Received
from paxos.core.ids import NodeId
from paxos.core.messages import (
    Accept,
    Accepted,
    OpenSession,
    Promise,
    Read,
    ReadAnswer,
    Redirect,
    Report,
    SessionOpened,
)
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.replica_helpers import answers, machines, others, put, read, started


def answered_reads(cluster: SteppedCluster, node: NodeId, message: Read) -> list[int]:
    """Read at a node; return the numbers of the reads answered within half a second."""
    cluster.replies.clear()
    cluster.handle(node, ReadsRequested([(7, message)]))
    cluster.run(0.5)
    return [answer.number for _, _, answer in answers(cluster, ReadAnswer)]  # type: ignore[attr-defined]


def set_disk_full(cluster: SteppedCluster, *nodes: NodeId, full: bool = True) -> None:
    for node in nodes:
        cluster.handle(node, DiskFull(full))
        cluster.run(0.5)


@pytest.mark.parametrize(("followers", "leader_too"), [(2, False), (1, True), (2, True)])
def test_leader_serves_reads_while_full_disks_block_writes(
    followers: int, leader_too: bool
) -> None:
    cluster, leader = started()
    ballot = cluster.replicas[leader].proposer.ballot
    full = [*others(cluster, leader)[:followers], *([leader] if leader_too else [])]
    set_disk_full(cluster, *full)
    cluster.run(5.0)
    written = {node: len(log) for node, log in cluster.log.items()}
    for number in (1, 2, 3):
        assert answered_reads(cluster, leader, read(number)) == [number]
        cluster.run(1.0)
    assert {node: len(log) for node, log in cluster.log.items()} == written
    # There is no leader for writes: none is proposed, and the client is redirected.
    assert cluster.replicas[leader].status(cluster.now).role == "follower"
    assert {cluster.replicas[node].leader(cluster.now) for node in cluster.identity} == {0}
    cluster.replies.clear()
    cluster.submit(leader, 8, OpenSession(9))
    assert [answer.leader for _, _, answer in answers(cluster, Redirect)] == [0]  # type: ignore[attr-defined]
    set_disk_full(cluster, *full, full=False)
    cluster.run(3.0)
    (new,) = cluster.leaders()
    assert cluster.replicas[new].proposer.ballot >= ballot
    cluster.submit(new, 8, OpenSession(9))
    cluster.run(0.5)
    assert len(answers(cluster, SessionOpened)) == 1


def test_leader_with_a_full_disk_does_not_log_decisions_from_a_late_promise() -> None:
    cluster = SteppedCluster(machines=machines)
    cluster.run(2.0, lambda each: not (each.source == 3 and isinstance(each.message, Promise)))
    (leader,) = cluster.leaders()
    first, late = others(cluster, leader)
    assert late == 3
    set_disk_full(cluster, first, leader)
    assert answered_reads(cluster, leader, read(1)) == [1]
    replica, written = cluster.replicas[leader], len(cluster.log[leader])
    promise = Promise(replica.proposer.ballot, 0, None, 1, 0, 0, (Report(1, None, NOOP),))
    cluster.handle(leader, Received(cluster.identity[late], promise))
    assert (replica.learner.decided_through, len(cluster.log[leader])) == (0, written)


def test_leader_with_a_full_disk_steps_down_once_the_others_form_a_quorum() -> None:
    cluster, leader = started()
    first, second = others(cluster, leader)
    set_disk_full(cluster, first, leader)
    assert answered_reads(cluster, leader, read(1)) == [1]
    set_disk_full(cluster, first, full=False)
    cluster.run(3.0)
    (new,) = cluster.leaders()
    assert new in (first, second)
    cluster.open_session(new, 8)


def test_deposed_read_only_leader_serves_no_stale_reads() -> None:
    cluster, leader = started()
    first = others(cluster, leader)[0]
    set_disk_full(cluster, first, leader)
    assert answered_reads(cluster, leader, read(1)) == [1]

    def apart(transit: InFlightMessage) -> bool:
        return leader not in (transit.source, transit.target)

    cluster.handle(first, DiskFull(False))
    cluster.run(3.0, apart)
    (new,) = (node for node in cluster.leaders() if node != leader)
    cluster.submit(new, 8, OpenSession(9))
    cluster.run(0.5, apart)
    decided = cluster.replicas[new].learner.decided_through
    assert decided > cluster.replicas[leader].learner.decided_through
    cluster.replies.clear()
    cluster.handle(leader, ReadsRequested([(7, read(2))]))
    cluster.run(3.0)
    assert answers(cluster, ReadAnswer) == []
    assert cluster.leaders() == [new]


def test_leader_with_a_full_disk_defers_in_flight_decisions_until_space_is_freed() -> None:
    """This includes a slot that is decided above a gap."""
    cluster, leader = started()
    session = cluster.open_session(leader, 8)
    for request in (1, 2):
        cluster.submit(leader, 8, put(session, request, b"%d" % request))
        cluster.deliver(lambda transit: isinstance(transit.message, Accept))
    votes = [each for each in cluster.messages if isinstance(each.message, Accepted)]
    last = max(each.message.slot for each in votes)  # type: ignore[union-attr]
    assert len({each.message.slot for each in votes}) == 2  # type: ignore[union-attr]
    for node in (*others(cluster, leader), leader):
        cluster.handle(node, DiskFull(True))
    written = len(cluster.log[leader])
    cluster.deliver(lambda each: isinstance(each.message, Accepted) and each.message.slot == last)
    cluster.run(2.0)
    assert len(cluster.log[leader]) == written
    assert answered_reads(cluster, leader, read(1)) == [1]
    set_disk_full(cluster, *cluster.identity, full=False)
    cluster.run(3.0)
    assert {replica.learner.decided_through >= last for replica in cluster.replicas.values()} == {
        True
    }
