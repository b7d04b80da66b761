"""Thrifty replication: which voters get an Accept at once, and when the others get it."""

from __future__ import annotations

import math

import pytest

from paxos.core.consensus.group_commit import SLOW_WAIT_MAX_S
from paxos.core.consensus.group_commit import WAIT_MAX_S as HEDGE_DELAY_S
from paxos.core.consensus.thrifty import DEFERRED_ACCEPTS_MAX, ThriftyRouter
from paxos.core.effects import Send
from paxos.core.events import Submitted
from paxos.core.ids import Instant
from paxos.core.limits import Timing
from paxos.core.messages import Accept, CatchUp, Heartbeat, OpenSession
from paxos.testing.stepped import SteppedCluster

TIMING = Timing()


class Cluster(SteppedCluster):
    """Nodes with thrifty replication. The leader has decided one slot with ``near``'s vote."""

    def __init__(self, voters=(1, 2, 3), **options):
        super().__init__(voters, **options)
        self.run(2.0)
        (self.leader,) = self.leaders()
        self.followers = [node for node in voters if node != self.leader]
        self.near, self.far = self.followers[0], self.followers[-1]
        self.advance(self.replicas[self.leader].next_deadline() - self.now.monotonic)
        self.settle()  # the next heartbeat is now a full interval away
        self.nonce = 0
        assert self.write() == self.followers
        self.settle()

    def start(self, node):
        replica = super().start(node)
        self._nodes[node]._thrifty_router = ThriftyRouter(replica.agreement, TIMING)
        return replica

    @property
    def deadline(self):
        return self._nodes[self.leader]._thrifty_router.deadline

    def write(self):
        """Propose a slot, and return the nodes to which it was sent."""
        self.nonce += 1
        self.submit(self.leader, 1, OpenSession(self.nonce))
        slot = max(self.replicas[self.leader].proposer.in_flight)
        return [node for node in self.followers if slot in self.sent_to(node)]

    def sent_to(self, node):
        sent = [m for _, to, m in self.messages if to == node]
        return [m.slot for m in sent if isinstance(m, Accept)]

    def wake_at(self, monotonic):
        """Run an iteration of the leader without firing the replica's own timers."""
        self.now = Instant(monotonic, self.now.wall)
        self.handle(self.leader, Submitted([]))

    def decided(self, node):
        return self.replicas[node].learner.decided_through

    def only(self, *nodes):
        return lambda transit: {transit.source, transit.target} <= {self.leader, *nodes}


@pytest.mark.parametrize(
    ("voters", "quorums", "recipients"),
    [(3, None, 1), (5, None, 2), (5, (4, 2), 1), (3, (1, 3), 2)],
)
def test_accept_is_sent_immediately_to_a_phase_2_quorum(voters, quorums, recipients):
    cluster = Cluster(range(1, voters + 1), quorums=quorums)
    assert cluster.write() == cluster.followers[:recipients]
    cluster.settle()
    assert cluster.decided(cluster.leader) == 2


def test_deferred_accepts_are_sent_in_order_within_the_notice_interval():
    cluster = Cluster()
    began = cluster.now.monotonic
    for _ in range(3):
        cluster.write()
        cluster.settle()
    cluster.wake_at(began + HEDGE_DELAY_S)
    assert cluster.sent_to(cluster.far) == []
    assert cluster.deadline == began + TIMING.notice_interval_s
    cluster.wake_at(cluster.deadline)
    assert cluster.sent_to(cluster.far) == [2, 3, 4]
    assert cluster.deadline == math.inf


def test_deferred_accepts_reach_every_voter_outside_the_quorum():
    cluster = Cluster(range(1, 6))
    cluster.write()
    cluster.settle()
    cluster.wake_at(cluster.now.monotonic + TIMING.notice_interval_s)
    assert [cluster.sent_to(node) for node in cluster.followers] == [[], [], [2], [2]]


def test_lag_is_bounded_even_if_the_clock_is_frozen():
    cluster = Cluster()
    for _ in range(5 * DEFERRED_ACCEPTS_MAX):
        cluster.write()
        cluster.settle()
        assert (
            cluster.decided(cluster.leader) - cluster.decided(cluster.far)
            <= DEFERRED_ACCEPTS_MAX + 1
        )


def test_heartbeat_does_not_overtake_deferred_accepts():
    cluster = Cluster()
    cluster.write()
    cluster.settle()
    cluster._nodes[
        cluster.leader
    ]._thrifty_router._send_deadline = math.inf  # only the heartbeat is due
    cluster.advance(TIMING.notice_interval_s)
    assert [type(m) for _, to, m in cluster.messages if to == cluster.far] == [Accept, Heartbeat]
    cluster.deliver()
    assert not any(isinstance(m, CatchUp) for _, _, m in cluster.messages)
    assert cluster.decided(cluster.far) == 2


def test_dead_quorum_member_is_replaced_after_one_hedge_delay():
    cluster = Cluster()
    cluster.stop(cluster.near)
    assert cluster.write() == [cluster.near]
    assert cluster.deadline == cluster.now.monotonic + HEDGE_DELAY_S
    cluster.wake_at(cluster.deadline)
    cluster.settle()
    assert cluster.decided(cluster.leader) == 2

    assert cluster.write() == cluster.followers
    cluster.settle()
    assert cluster.write() == [cluster.far]


def test_accepts_are_not_deferred_while_a_slot_is_overdue():
    cluster = Cluster()
    cluster.write()
    cluster.wake_at(cluster.deadline)
    assert cluster.write() == cluster.followers


@pytest.mark.parametrize(
    ("is_near", "latency_s", "is_deferred"),
    [(False, HEDGE_DELAY_S, False), (True, HEDGE_DELAY_S, True), (True, SLOW_WAIT_MAX_S, False)],
)
def test_slow_slots_are_deferred_only_among_near_voters(is_near, latency_s, is_deferred):
    cluster = Cluster()
    cluster.replicas[cluster.leader].proposer.are_voters_near = is_near
    cluster.write()
    recipients = []
    for _ in range(5):
        cluster.wake_at(cluster.now.monotonic + latency_s)
        cluster.settle()
        recipients.append(cluster.write())
    assert any(each != cluster.followers for each in recipients) == is_deferred


def test_voter_that_responds_faster_joins_the_preferred_quorum():
    cluster = Cluster()
    cluster.write()
    cluster.settle()
    cluster.wake_at(cluster.now.monotonic + TIMING.notice_interval_s - HEDGE_DELAY_S / 2)
    assert cluster.write() == cluster.followers
    assert cluster.sent_to(cluster.far) == [2, 3]
    cluster.settle(cluster.only(cluster.far))
    cluster.settle()
    assert cluster.write() == [cluster.far]


def test_deposed_leader_drops_its_deferred_accepts():
    cluster = Cluster()
    cluster.write()
    cluster.messages.clear()
    cluster.replicas[cluster.leader].agreement.stop()
    cluster.wake_at(cluster.now.monotonic + TIMING.notice_interval_s)
    assert cluster.sent_to(cluster.far) == []
    assert cluster.deadline == math.inf


def test_write_survives_leader_failure_although_one_follower_never_received_it():
    cluster = Cluster()
    cluster.write()
    cluster.settle()
    value = cluster.replicas[cluster.leader].acceptor.entry_at(2).value
    assert cluster.replicas[cluster.far].acceptor.entry_at(2) is None
    cluster.stop(cluster.leader)
    cluster.run(3.0)
    for node in cluster.followers:
        assert cluster.decided(node) >= 2
        assert cluster.replicas[node].acceptor.entry_at(2).value == value


def test_accept_for_a_decided_slot_is_not_deferred():
    cluster = Cluster()
    replica = cluster.replicas[cluster.leader]
    thrifty = ThriftyRouter(replica.agreement, TIMING)
    accept = Accept(replica.proposer.ballot, 1, replica.acceptor.entry_at(1).value, 0)
    send = Send(cluster.far, accept)
    assert list(thrifty.route(send, cluster.now.monotonic)) == [send]


def test_deferred_accepts_can_be_released_for_a_message_that_is_not_routed():
    cluster = Cluster()
    router = cluster._nodes[cluster.leader]._thrifty_router
    assert cluster.write() == [cluster.near]
    assert router.release(cluster.near) == []
    assert [type(send.message) for send in router.release(cluster.far)] == [Accept]
    assert cluster.deadline == math.inf


def test_vote_that_arrives_at_the_hedge_deadline_keeps_the_accepts_deferred():
    cluster = Cluster()
    assert cluster.write() == [cluster.near]
    cluster.now = Instant(cluster.deadline, cluster.now.wall)
    cluster.settle(cluster.only(cluster.near))
    assert cluster.decided(cluster.leader) == 2
    assert cluster.sent_to(cluster.far) == []
