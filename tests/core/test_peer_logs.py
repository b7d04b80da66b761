"""How a node tracks the log positions of its peers, and when it persists them."""

from __future__ import annotations

from paxos.core.ballot import BALLOT_ZERO
from paxos.core.effects import Persist
from paxos.core.events import DiskFull, PeerConnected, Received
from paxos.core.ids import NodeId, Voter
from paxos.core.messages import NO_LOG_END, Heartbeat, LogEnd, OpenSession
from paxos.core.peer_log_positions import PeerLogs
from paxos.core.records import PeerLogRecord, replay
from paxos.testing.stepped import Stepped
from tests.core.test_replica import others, started

A, B, C = (Voter(node, 100 + node) for node in (1, 2, 3))
NEAR, FAR = LogEnd(4, b"a" * 16), LogEnd(9, b"a" * 16)


def tell(cluster: Stepped, node: NodeId, of: NodeId, end: LogEnd) -> list[Persist]:
    """Deliver a heartbeat with a log position and return the resulting writes."""
    beat = Heartbeat(1, BALLOT_ZERO, False, 0, log_end=end)
    effects = cluster.react(node, Received(cluster.identity[of], beat))
    return [effect for effect in effects if isinstance(effect, Persist)]


def test_furthest_end_of_each_log_is_remembered_whatever_comes_late() -> None:
    logs = PeerLogs({B: FAR})
    logs.heard(B, NEAR)
    assert (logs.of(B), logs.of(C), logs.unwritten) == (FAR, NO_LOG_END, False)
    logs.heard(C, NEAR)
    logs.heard(C, FAR)
    assert logs.unwritten
    assert logs.take() == (PeerLogRecord(C, FAR),)
    assert (logs.take(), logs.unwritten) == ((), False)


def test_ends_of_members_alone_are_written_again() -> None:
    logs = PeerLogs({A: NEAR, B: FAR})
    logs.repeat([B, C])
    assert logs.unwritten
    assert logs.take() == (PeerLogRecord(B, FAR),)
    assert logs.of(A) == NO_LOG_END
    logs.repeat([C])
    assert not logs.unwritten


def test_end_of_a_peers_log_is_written_beside_the_next_record_and_found_again() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    tell(cluster, node, other, NEAR)  # the first position on a connection is written at once
    assert tell(cluster, node, other, FAR) == []
    cluster.submit(leader, 7, OpenSession(1))
    cluster.run(0.1)
    assert PeerLogRecord(cluster.identity[other], FAR) in cluster.log[node]
    assert replay(cluster.log[node]).peer_logs == {cluster.identity[other]: FAR}
    cluster.stop(node)
    assert cluster.start(node).peer_logs.of(cluster.identity[other]) == FAR


def test_first_new_position_on_a_connection_gets_a_write_of_its_own_once_there_is_room() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    peer = cluster.identity[other]
    cluster.react(node, PeerConnected(peer))
    assert tell(cluster, node, other, NEAR) == [Persist((PeerLogRecord(peer, NEAR),), ())]
    cluster.react(node, PeerConnected(peer))
    assert tell(cluster, node, other, NEAR) == []
    cluster.react(node, DiskFull(True))
    assert tell(cluster, node, other, FAR) == []
    assert Persist((PeerLogRecord(peer, FAR),), ()) in cluster.react(node, DiskFull(False))


def test_ends_of_logs_are_written_again_once_the_log_that_held_them_is_compacted() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    tell(cluster, node, other, FAR)
    cluster.open_session(leader, 7)
    cluster.run(0.3)
    cluster.log[node].clear()
    replica = cluster.replicas[node]
    assert replica.learner.decided_through == 1
    replica.agreement.forget(1, [])
    tell(cluster, node, leader, NEAR)
    cluster.submit(leader, 8, OpenSession(2))
    cluster.run(0.1)
    found = [each for each in cluster.log[node] if isinstance(each, PeerLogRecord)]
    identity = cluster.identity
    assert found == [PeerLogRecord(identity[other], FAR), PeerLogRecord(identity[leader], NEAR)]
