"""A leader hands over if its disk is persistently far slower than its peers', and only then."""

from __future__ import annotations

import math

import pytest

from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import DeadlinePassed, ReadsRequested, Received, Stalled
from paxos.core.ids import Voter
from paxos.core.messages import HeartbeatAnswer, Level
from paxos.core.serving.host import CodeHost
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.replica_helpers import machines, put, read

STEP_S = 0.02
each_sync_mode = pytest.mark.parametrize("is_inline", [False, True], ids=["thread", "inline"])


class Cluster(SteppedCluster):
    """Nodes with a steady writer, and a duration for each node's fsync.

    A node with an inline fsync handles no event until the fsync ends.
    """

    def __init__(self, priorities=(0, 0, 0), *, is_inline=False, witness=0):
        members = tuple(
            Member(node, 100 + node, Part.WITNESS if node == witness else Part.VOTER, "", priority)
            for node, priority in enumerate(priorities, 1)
        )
        quorums = Quorums.majority([Voter(each.node, 100 + each.node) for each in members])
        configuration = Configuration(1, quorums, members=members)
        super().__init__(machines=machines, initial_configuration=configuration)
        self.run(6.0)
        (self.leader,) = self.leaders()
        self.peers = [node for node in self.replicas if node != self.leader]
        self.session, self.request = self.open_session(self.leader, 1), 0
        self.is_inline, self.link_s = is_inline, 0.0
        self.fsync_s = dict.fromkeys(self.replicas, 0.0)
        self._fsync_ends, self._on_link = {}, []
        for node, replica in self.replicas.items():
            replica.role_changes.clear()
            self.pause_sync(node)

    def work(self, seconds, *, writes=True):
        for _ in range(round(seconds / STEP_S)):
            self._set_clock(self.now.monotonic + STEP_S)
            now = self.now.monotonic
            for node in self.leaders() if writes else ():
                if not (self.is_blocked(node) or self.replicas[node].proposer.pending_bytes):
                    self.request += 1
                    self.submit(node, 1, put(self.session, self.request, b"x"))
            for node, replica in self.replicas.items():
                if not self.is_blocked(node) and replica.next_deadline() <= now:
                    self.handle(node, DeadlinePassed())
            self._exchange(now)

    def _exchange(self, now):
        for node in self.replicas:
            if self._fsync_ends.get(node, math.inf) <= now:
                del self._fsync_ends[node]
                if self.is_inline and self.fsync_s[node] > 0.15:
                    self.step_replica(node, Stalled(self.fsync_s[node] - 0.1))
                self._complete_fsync(node)
        while True:
            self._on_link += [(now + self.link_s, transit) for transit in self.messages]
            arrived = [e for e in self._on_link if e[0] <= now and not self.is_blocked(e[1].target)]
            self._on_link = [e for e in self._on_link if not any(e is each for each in arrived)]
            self.messages = [transit for _, transit in arrived]
            self.deliver()
            for node, writes in self.unsynced_writes.items():
                if writes and not self.fsync_s[node]:
                    self._complete_fsync(node)
                elif writes:
                    self._fsync_ends.setdefault(node, now + self.fsync_s[node])
            if not self.messages:
                return

    def _complete_fsync(self, node):
        """Complete the staged writes, but not those that their messages cause."""
        writes = self.unsynced_writes[node]
        completed, writes[:] = list(writes), []
        for write in completed:
            self.make_durable(node, write)
            for send in write.then:
                if send.to == node:
                    self.handle(node, Received(self.identity[node], send.message))
                else:
                    self.messages.append(InFlightMessage(node, send.to, send.message))

    def is_blocked(self, node):
        return self.is_inline and node in self._fsync_ends

    def campaigns(self):
        return [
            node
            for node, replica in self.replicas.items()
            for is_campaign, _, _ in replica.role_changes
            if is_campaign
        ]


@pytest.mark.parametrize(("is_inline", "fsync_s"), [(False, 1.0), (False, 0.12), (True, 0.3)])
@pytest.mark.parametrize("priorities", [(0, 0, 0), (9, 1, 5), (0, 0, 0, 0, 0)])
def test_leader_with_a_slow_disk_hands_over_once_and_says_why(is_inline, fsync_s, priorities):
    cluster = Cluster(priorities, is_inline=is_inline)
    cluster.fsync_s[cluster.leader] = fsync_s
    cluster.work(5.0)
    (successor,) = cluster.leaders()
    assert successor != cluster.leader
    assert successor == 3 or not any(priorities)
    ((_, _, reason),) = cluster.replicas[cluster.leader].role_changes
    assert f"n{successor} has taken over as asked" in reason
    assert f"because this node's disk is slow: a vote takes {fsync_s:.1f}" in reason
    cluster.work(4.0)
    cluster.work(4.0, writes=False)
    assert cluster.campaigns() == [successor]


def test_inline_fsync_beyond_the_election_timeout_ends_in_one_failover():
    cluster = Cluster((9, 1, 5), is_inline=True)
    cluster.fsync_s[cluster.leader] = 1.0
    cluster.work(15.0)
    assert cluster.leaders() == cluster.campaigns() == [3]


def test_priority_counts_again_once_the_disk_has_recovered():
    cluster = Cluster((9, 1, 5))
    cluster.fsync_s[1] = 1.0
    cluster.work(5.0)
    cluster.fsync_s[1] = 0.0
    cluster.work(6.0)
    assert cluster.leaders() == [1]
    assert cluster.campaigns() == [1, 3]


def test_witness_counts_toward_the_fast_quorum_but_does_not_take_over():
    cluster = Cluster((9, 0, 0), witness=2)
    cluster.fsync_s[1] = 1.0
    cluster.work(5.0)
    assert cluster.campaigns() == [3]


@each_sync_mode
@pytest.mark.parametrize("slow_peers", [1, 2])
def test_leader_stays_if_every_quorum_of_peers_has_an_equally_slow_disk(is_inline, slow_peers):
    cluster = Cluster(is_inline=is_inline)
    for node in (cluster.leader, *cluster.peers[:slow_peers]):
        cluster.fsync_s[node] = 0.2 if is_inline else 0.6
    cluster.work(6.0)
    assert cluster.campaigns() == []


def test_leader_stays_if_the_peers_slow_votes_are_still_in_flight():
    cluster = Cluster()
    cluster.fsync_s = dict.fromkeys(cluster.replicas, 0.3)
    cluster.fsync_s[cluster.peers[0]] = 60.0
    cluster.fsync_s[cluster.peers[1]] = 0.0
    cluster.work(5.0)
    assert cluster.campaigns() == []


@each_sync_mode
def test_single_slow_fsyncs_cause_no_election(is_inline):
    cluster = Cluster(is_inline=is_inline)
    for _ in range(8):
        cluster.fsync_s[cluster.leader] = 0.3 if is_inline else 1.2
        cluster.work(0.14)
        cluster.fsync_s[cluster.leader] = 0.0
        cluster.work(1.5)
    assert cluster.campaigns() == []


def test_slow_links_cause_no_election():
    cluster = Cluster()
    cluster.link_s = 0.14
    cluster.work(6.0)
    assert cluster.campaigns() == []


class SlowCodeHost(CodeHost):
    """Each call of user code takes 0.3 s."""

    def __init__(self):
        self._seconds = 0.0

    def seconds(self):
        self._seconds += 0.3
        return self._seconds


@pytest.mark.parametrize("cause", ["commands", "queries"])
def test_votes_that_user_code_delays_cause_no_election(cause):
    cluster = Cluster()
    replica = cluster.replicas[cluster.leader]
    if cause == "commands":
        replica.set_host(SlowCodeHost())
    else:
        replica.queries.host = SlowCodeHost()
    cluster.fsync_s[cluster.leader] = 0.3  # as the vote's delay appears to the core
    for number in range(1, 50):
        cluster.work(0.1)
        if cause == "queries":
            cluster.handle(cluster.leader, ReadsRequested([(2, read(number, Level.LOCAL))]))
    assert cluster.campaigns() == []


def test_repeated_vote_is_not_timed_because_it_needs_no_fsync():
    cluster = Cluster()
    follower = cluster.peers[0]
    cluster.fsync_s[follower] = 0.3
    cluster.work(0.2, writes=False)  # the next vote is timed after a heartbeat
    cluster.submit(cluster.leader, 1, put(cluster.session, 1, b"x"))
    (accept,) = [each for each in cluster.messages if each.target == follower]
    cluster.work(0.6, writes=False)
    cluster.messages.append(accept)
    cluster.deliver()
    cluster.sync(follower)
    cluster.advance(0.1)
    cluster.deliver()
    reports = [m for n, _, m in cluster.messages if n == follower and type(m) is HeartbeatAnswer]
    assert reports
    assert all(m.fsync_ms >= 300 for m in reports)
