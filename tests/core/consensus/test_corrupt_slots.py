"""Corrupt slots in a voter's log lose no chosen value, and are repaired automatically."""

from __future__ import annotations

import pytest

from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, WatermarkRecord
from paxos.core.events import ReadsRequested
from paxos.core.ids import NodeId
from paxos.core.messages import Level, Read, ReadAnswer
from paxos.testing.stepped import SteppedCluster
from tests.core.consensus.membership_helpers import started
from tests.core.replica_helpers import put


def cluster_with_corrupt_chosen_slot() -> tuple[SteppedCluster, NodeId, NodeId, NodeId]:
    """Choose slot 2 on the leader and one follower, stop the leader, and corrupt the other copy."""
    cluster, leader = started()
    damaged, third = (node for node in (1, 2, 3) if node != leader)
    session = cluster.open_session(leader, 7)
    cluster.run(0.5)
    cluster.submit(leader, 7, put(session, 1, b"kept"))
    cluster.settle(lambda t: third not in (t.source, t.target))
    assert cluster.replicas[leader].executor.query("r", b"")[1] == b"kept"
    cluster.stop(leader)
    cluster.stop(damaged)
    cluster.messages.clear()
    cluster.log[damaged] = [
        record
        for record in cluster.log[damaged]
        if not isinstance(record, AcceptedRecord | DecidedRecord) or record.slot != 2
        if not isinstance(record, WatermarkRecord) or record.through < 2
    ]
    cluster.corrupt_slots[damaged] = ((2, 2),)
    cluster.start(damaged)
    return cluster, leader, damaged, third


@pytest.mark.parametrize("seed_seconds", [2.0, 4.0])
def test_possibly_chosen_corrupt_slot_blocks_reads_and_writes_until_repaired(
    seed_seconds: float,
) -> None:
    cluster, leader, damaged, third = cluster_with_corrupt_chosen_slot()
    cluster.run(seed_seconds)
    for new in cluster.leaders():
        cluster.handle(new, ReadsRequested([(9, Read(1, Level.LINEARIZABLE, "r", b"", 0))]))
        cluster.submit(new, 8, put(1, 2, b"after"))
    cluster.run(0.5)
    assert {cluster.replicas[node].learner.decided_through for node in (damaged, third)} == {1}
    assert not [a for *_, a in cluster.replies if isinstance(a, ReadAnswer)]
    cluster.start(leader)
    cluster.run(4.0)
    assert {r.learner.decided_through >= 2 for r in cluster.replicas.values()} == {True}
    values = {cluster.replicas[n].acceptor.entry_at(2).value.commands for n in (1, 2, 3)}  # type: ignore[union-attr]
    assert len(values) == 1
    assert b"kept" in values.pop()
    assert cluster.replicas[damaged].acceptor.unknown == ()


def test_corrupt_slot_is_reused_once_a_quorum_reports_it_empty() -> None:
    """The two healthy voters never accepted it, so it was not chosen."""
    cluster, leader = started()
    damaged = next(node for node in (1, 2, 3) if node != leader)
    cluster.open_session(leader, 7)
    cluster.run(0.3)
    cluster.stop(damaged)
    cluster.corrupt_slots[damaged] = ((2, 5),)
    cluster.start(damaged)
    cluster.run(0.5)
    cluster.stop(leader)
    cluster.start(leader)
    cluster.run(3.0)
    (new,) = cluster.leaders()
    for number in range(2, 7):
        cluster.submit(new, 7, put(1, number, b"x"))
        cluster.run(0.1)
    assert cluster.replicas[damaged].acceptor.unknown == ()
    assert {r.learner.decided_through for r in cluster.replicas.values()} == {6}
