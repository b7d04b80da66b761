"""Late learning: when a follower postpones a watermark, and which votes it does not send."""

from __future__ import annotations

import pytest

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.late_learning import (
    POSTPONED_BYTES_MAX,
    POSTPONED_SLOTS_MAX,
    LateLearning,
)
from paxos.core.consensus.value import Value
from paxos.core.effects import Send
from paxos.core.events import DiskFull, ReadsRequested, Received
from paxos.core.messages import Accept, Accepted, Level, OpenSession, Read, Settled, SubscribeVotes
from paxos.testing.stepped import SteppedCluster


class Cluster(SteppedCluster):
    """Three nodes, whose follower ``late`` learns late. It knows the leader's ballot."""

    def __init__(self):
        super().__init__((1, 2, 3))
        self.run(2.0)
        (self.leader,) = self.leaders()
        self.late, self.other = (node for node in (1, 2, 3) if node != self.leader)
        self.follower = self.replicas[self.late]
        self.ballot = self.replicas[self.leader].proposer.ballot
        self.write()
        self.follower.late_learning.is_enabled = True
        self._nodes[self.late]._late_learning = self.follower.late_learning

    def write(self):
        self.submit(self.leader, 1, OpenSession(self.replicas[self.leader].acceptor.highest + 1))
        self.settle()

    @property
    def lag(self):
        return (
            self.replicas[self.other].executor.applied_through
            - self.follower.executor.applied_through
        )

    def receive(self, sender, message):
        self.handle(self.late, Received(self.identity[sender], message))

    def accept(self, slot, size=0):
        """Pass an Accept that announces all earlier slots."""
        value = Value(slot, bytes(size), None, slot)
        self.receive(self.leader, Accept(self.ballot, slot, value, slot - 1))

    def votes(self):
        return [m.slot for by, _, m in self.messages if by == self.late and type(m) is Accepted]


def test_follower_votes_at_once_and_learns_in_bounded_passes():
    cluster, lags = Cluster(), []
    for _ in range(3 * POSTPONED_SLOTS_MAX):
        cluster.write()
        assert (
            cluster.follower.acceptor.highest == cluster.replicas[cluster.leader].acceptor.highest
        )
        lags.append(cluster.lag)
    assert max(lags) == POSTPONED_SLOTS_MAX - 1
    assert lags[POSTPONED_SLOTS_MAX:].count(0) == 2


def test_full_disk_drops_the_postponed_watermark():
    cluster = Cluster()
    for slot in (2, 3, 4):
        cluster.accept(slot)
    before = cluster.follower.learner.decided_through
    assert before < 3
    assert cluster.follower.handle(DiskFull(True), cluster.now) == []
    assert cluster.follower.learner.decided_through == before


def test_large_slots_end_the_postponement():
    cluster, decided = Cluster(), []
    for slot in range(2, 6):
        cluster.accept(slot, POSTPONED_BYTES_MAX // 2)
        decided.append(cluster.follower.learner.decided_through)
    assert decided[1] < decided[2] == decided[3] == 3


@pytest.mark.parametrize("cause", ["read", "timers", "disabled", "subscriber"])
def test_follower_catches_up_when_its_state_is_needed(cause):
    cluster = Cluster()
    for _ in range(4):
        cluster.write()
    assert cluster.lag > 0
    if cause == "read":
        cluster.handle(cluster.late, ReadsRequested([(9, Read(1, Level.LOCAL, "none", b"", 0))]))
    elif cause == "timers":
        cluster.run(0.2)
    else:
        if cause == "disabled":
            cluster.follower.late_learning.is_enabled = False
        else:
            cluster.receive(cluster.other, SubscribeVotes())
        cluster.write()
        cluster.write()
    assert cluster.lag <= 0


def test_follower_that_confirms_results_postpones_nothing():
    cluster = Cluster()
    late_learning = LateLearning(cluster.late, cluster.follower.agreement, confirms_results=True)
    late_learning.is_enabled = True
    accept = Accept(cluster.ballot, 2, Value(2, b""), 1)
    assert not any(
        late_learning.postpone(cluster.identity[cluster.leader], accept) for _ in range(2)
    )


def test_watermark_of_another_ballot_does_not_replace_the_postponed_one():
    cluster = Cluster()
    for slot in (2, 3, 4):
        cluster.accept(slot)
    assert cluster.follower.learner.decided_through < 3
    ballot = Ballot(cluster.ballot.round + 1, cluster.other)
    cluster.receive(cluster.other, Accept(ballot, 5, Value(5, b"", None, 5), 4))
    assert cluster.follower.learner.decided_through == 3  # slot 4 may have another value


def test_batch_of_accepts_gets_one_vote_and_all_are_durable():
    cluster = Cluster()
    cluster.sync_paused_nodes.add(cluster.late)
    for slot in (2, 3, 4):
        cluster.accept(slot)
    assert cluster.votes() == []
    cluster.sync_paused_nodes.clear()
    cluster.accept(5)
    assert cluster.votes() == [5]
    cluster.stop(cluster.late)
    assert all(map(cluster.start(cluster.late).acceptor.entry_at, range(2, 6)))


def test_only_votes_that_their_recipient_has_announced_are_dropped():
    cluster = Cluster()
    for slot in (2, 3):
        cluster.accept(slot)
    ballot, leader = cluster.ballot, cluster.leader
    needed = [
        Send(leader, Accepted(ballot, 3, 0)),
        Send(cluster.other, Accepted(ballot, 2, 0)),
        Send(leader, Accepted(Ballot(ballot.round + 1, leader), 2, 0)),
        Send(leader, Settled(2)),
    ]
    sends = [Send(leader, Accepted(ballot, 2, 0)), *needed]
    assert cluster.follower.late_learning.drop_late_votes(sends) == needed
    cluster.receive(cluster.other, SubscribeVotes())
    assert cluster.follower.late_learning.drop_late_votes(sends) == sends


def test_leader_gets_its_own_vote_for_a_slot_that_it_has_announced():
    cluster = Cluster()
    leader, me = cluster.replicas[cluster.leader], cluster.identity[cluster.leader]
    leader.late_learning.postpone(me, Accept(cluster.ballot, 3, Value(3, b""), 2))
    sends = [Send(me.node, Accepted(cluster.ballot, slot, 0)) for slot in (2, 3)]
    assert leader.late_learning.drop_late_votes(sends) == sends
