"""How a node tracks the log positions of its peers, and when it persists them."""

from __future__ import annotations

from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.peer_log_positions import PeerLogTracker
from paxos.core.consensus.records import PeerLogRecord, replay
from paxos.core.effects import Persist
from paxos.core.events import DiskFull, PeerConnected, Received
from paxos.core.ids import NodeId, Voter
from paxos.core.messages import NO_LOG_END, Heartbeat, LogEnd, OpenSession
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import others, started

A, B, C = (Voter(node, 100 + node) for node in (1, 2, 3))
EARLIER, LATER = LogEnd(4, b"a" * 16), LogEnd(9, b"a" * 16)


def report_position(
    cluster: SteppedCluster, node: NodeId, of: NodeId, end: LogEnd
) -> list[Persist]:
    """Deliver a heartbeat with a log position and return the resulting writes."""
    beat = Heartbeat(1, BALLOT_ZERO, False, 0, log_end=end)
    effects = cluster.step_replica(node, Received(cluster.identity[of], beat))
    return [effect for effect in effects if isinstance(effect, Persist)]


def test_peer_log_position_never_decreases() -> None:
    logs = PeerLogTracker({B: LATER})
    logs.update(B, EARLIER)
    assert (logs.position(B), logs.position(C), logs.has_pending_records) == (
        LATER,
        NO_LOG_END,
        False,
    )
    logs.update(C, EARLIER)
    logs.update(C, LATER)
    assert logs.has_pending_records
    assert logs.take() == (PeerLogRecord(C, LATER),)
    assert (logs.take(), logs.has_pending_records) == ((), False)


def test_peer_log_positions_are_rewritten_only_for_members() -> None:
    logs = PeerLogTracker({A: EARLIER, B: LATER})
    logs.schedule_rewrite([B, C])
    assert logs.has_pending_records
    assert logs.take() == (PeerLogRecord(B, LATER),)
    assert logs.position(A) == NO_LOG_END
    logs.schedule_rewrite([C])
    assert not logs.has_pending_records


def test_peer_position_is_written_with_the_next_record_and_survives_restart() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    report_position(
        cluster, node, other, EARLIER
    )  # the first position on a connection is written at once
    assert report_position(cluster, node, other, LATER) == []
    cluster.submit(leader, 7, OpenSession(1))
    cluster.run(0.1)
    assert PeerLogRecord(cluster.identity[other], LATER) in cluster.log[node]
    assert replay(cluster.log[node]).peer_logs == {cluster.identity[other]: LATER}
    cluster.stop(node)
    assert cluster.start(node).peer_logs.position(cluster.identity[other]) == LATER


def test_first_new_peer_log_position_after_connect_is_written_once_disk_has_space() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    peer = cluster.identity[other]
    cluster.step_replica(node, PeerConnected(peer))
    assert report_position(cluster, node, other, EARLIER) == [
        Persist((PeerLogRecord(peer, EARLIER),), ())
    ]
    cluster.step_replica(node, PeerConnected(peer))
    assert report_position(cluster, node, other, EARLIER) == []
    cluster.step_replica(node, DiskFull(True))
    assert report_position(cluster, node, other, LATER) == []
    assert Persist((PeerLogRecord(peer, LATER),), ()) in cluster.step_replica(node, DiskFull(False))


def test_peer_positions_are_rewritten_after_compaction() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    report_position(cluster, node, other, LATER)
    cluster.open_session(leader, 7)
    cluster.run(0.3)
    cluster.log[node].clear()
    replica = cluster.replicas[node]
    assert replica.learner.decided_through == 1
    replica.agreement.compact(1, [])
    report_position(cluster, node, leader, EARLIER)
    cluster.submit(leader, 8, OpenSession(2))
    cluster.run(0.1)
    found = [each for each in cluster.log[node] if isinstance(each, PeerLogRecord)]
    identity = cluster.identity
    assert found == [
        PeerLogRecord(identity[other], LATER),
        PeerLogRecord(identity[leader], EARLIER),
    ]
