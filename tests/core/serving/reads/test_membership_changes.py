"""Reads whose barrier round begins under one configuration, and is still open under the next."""

from __future__ import annotations

import pytest

from paxos.core.config import ALPHA, Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import PeerConnected, PeerDisconnected, ReadsRequested
from paxos.core.messages import (
    Accept,
    FreshRead,
    Heartbeat,
    Level,
    Read,
    ReadAnswer,
    Reconfigure,
    Results,
    Status,
    Submit,
)
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import Register

WRITER, READER = 8, 9
LINEARIZABLE = Read(1, Level.LINEARIZABLE, "r", b"", 0)
FOLLOWER_READ = FreshRead(1, Level.LINEARIZABLE, "r", b"", 0, 0)
BOUNDED = FreshRead(1, Level.LINEARIZABLE, "r", b"", 0, 1)


class Cluster(SteppedCluster):
    """Three voters and two learners, with default settings, that have stored "old"."""

    def __init__(self):
        super().__init__(machines=lambda: {"r": Register()}, alpha=ALPHA, seed=2)
        self.join(4), self.join(5)
        for node in self.replicas:
            for peer in sorted(self.replicas.keys() - {node}):
                self.handle(node, PeerConnected(self.identity[peer]))
        self.run(2.0)
        (self.first,) = self.leaders()
        self.request_voters(1, 2, 3)
        self.run(1.0)
        self.session = self.open_session(self.first, WRITER)
        self.submit(self.first, WRITER, Submit(self.session, 1, 0, "r", (b"old",)))
        self.run(1.0)
        self.replies.clear()

    def request_voters(self, *voters):
        members = [Member(n, 100 + n, Part(n in voters)) for n in range(1, 6)]
        quorums = Quorums.majority([each.voter for each in members if each.part])
        version = self.configuration(self.first).version + 1
        configuration = Configuration(version, quorums, tuple(members))
        self.send_admin(self.first, Reconfigure(version, configuration))

    def responses(self, kind):
        return [m for _, _, m in self.replies if isinstance(m, kind)]

    def step_until(self, condition, predicate):
        deadline = self.now.monotonic + 5
        while not condition():
            assert self.now.monotonic < deadline
            if not self.deliver(predicate):
                self.advance(0.001)


@pytest.mark.parametrize("request_", [FOLLOWER_READ, BOUNDED], ids=["linearizable", "max_age"])
def test_new_voters_do_not_confirm_a_round_that_began_under_the_old_ones(request_):
    cluster = Cluster()
    a = cluster.first
    b, c = sorted({1, 2, 3} - {a})

    # Leader a proposes five voters. Voter b accepts, and the network splits before a hears that.
    cluster.request_voters(1, 2, 3, 4, 5)
    cluster.settle(lambda m: not isinstance(m.message, Accept))
    cluster.deliver(lambda m: m.target == b)
    cluster.messages.clear()
    for node in (b, c):
        cluster.handle(node, PeerDisconnected(cluster.identity[a]))

    def is_linked(m):
        return {m.source, m.target} in [{b, c}, {c, 4}, {4, a}, {a, 5}]

    # The old voters still govern the next slots, so b acknowledges a write without the new ones.
    cluster.step_until(lambda: cluster.replicas[b].proposer.leading, is_linked)
    cluster.submit(b, WRITER, Submit(cluster.session, 2, 1, "r", (b"new",)))
    cluster.step_until(lambda: cluster.responses(Results), is_linked)
    cluster.advance(0.001)

    # While its round is open, a learns through c and 4 that the old configuration has ended.
    cluster.handle(5, ReadsRequested([(READER, request_)]))
    old_leader = cluster.replicas[a]
    cluster.step_until(lambda: old_leader.reads.barrier.is_round_active, is_linked)
    assert old_leader.agreement.configurations.latest.version == 2
    cluster.step_until(lambda: cluster.responses(ReadAnswer), is_linked)
    assert (
        old_leader.learner.decided_through >= old_leader.agreement.configurations.latest_first - 1
    )
    (response,) = cluster.responses(ReadAnswer)
    assert response.status == Status.REFUSED or response.data == b"new"


@pytest.mark.parametrize("new_voters", [(4, 5), ()], ids=["replaced", "sole voter"])
@pytest.mark.parametrize("request_", [LINEARIZABLE, FOLLOWER_READ], ids=["leader", "follower"])
def test_round_begins_again_if_its_voters_are_gone(new_voters, request_):
    cluster = Cluster()
    leader = cluster.replicas[cluster.first]
    old_voters = {1, 2, 3} - {cluster.first}
    node = cluster.first if request_ is LINEARIZABLE else 5
    cluster.handle(node, ReadsRequested([(READER, request_)]))
    cluster.request_voters(cluster.first, *new_voters)
    cluster.settle(lambda m: not (isinstance(m.message, Heartbeat) and m.target in old_voters))
    assert leader.agreement.configurations.live(leader.learner.decided_through)[0].version == 3
    for each in old_voters:
        cluster.stop(each)
    assert leader.reads.barrier.is_round_active
    assert not cluster.responses(ReadAnswer)
    cluster.run(0.12)
    assert [(m.status, m.data) for m in cluster.responses(ReadAnswer)] == [(Status.DONE, b"old")]
    assert cluster.leaders() == [cluster.first]
