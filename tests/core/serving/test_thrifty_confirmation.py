"""Thrifty replication while results wait for confirmation."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.deploy_sim.cluster import APP, CLIENT, COMMON, DeployedCluster, make_configuration
from paxos.core.config import FEATURE
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.thrifty import CONFIRMED_BYTES_MAX, DEFERRED_ACCEPTS_MAX, HEDGE_DELAY_S
from paxos.core.effects import Send
from paxos.core.events import ReadsRequested, WatchCancelled
from paxos.core.messages import Accept, Accepted, Computed, FreshRead, Level, Read, Status
from paxos.core.serving.confirmation.coordinator import READING_HEARTBEATS
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command


class Cluster(DeployedCluster):
    def __init__(self, parts="vvv", write_quorum=0):
        configuration = replace(make_configuration(parts, write_quorum), feature=FEATURE)
        super().__init__(configuration, is_thrifty=True)
        self.wait(3)
        self.write(policy_command(add=[ALWAYS_CONFIRM]), POLICY_MACHINE)
        self.wait(3)
        self.followers = {node for node in self.codes if node != self.leader}
        self.ask()

    def ask(self, arrives=lambda _: True):
        """Write without letting time pass. Return the request and the followers that got it."""
        number = self.write(COMMON)
        recipients = {to for _, to, m in self.messages if type(m) in (Accept, Accepted)}
        self.settle(arrives)
        return number, recipients

    def find_deferred_follower(self):
        self.ask()
        (deferred,) = self.followers - self.ask()[1]
        return deferred


@pytest.mark.parametrize(
    ("parts", "write_quorum", "expected"), [("vvv", 0, 1), ("vvvvv", 0, 2), ("vvvvv", 2, 4)]
)
def test_only_the_quorum_confirms_if_it_is_a_majority(parts, write_quorum, expected):
    cluster = Cluster(parts, write_quorum)
    number, recipients = cluster.ask()
    assert len(recipients) == expected
    assert cluster.outcome(number)


def test_other_follower_confirms_after_one_hedge_delay_and_is_then_not_deferred():
    cluster = Cluster()
    _, (silent,) = cluster.ask()

    def arrives(each):
        return not (each.source == silent and type(each.message) is Computed)

    number, _ = cluster.ask(arrives)
    assert not cluster.outcome(number)
    cluster.advance(HEDGE_DELAY_S)
    cluster.settle(arrives)
    assert cluster.outcome(number)
    for _ in range(3):
        number, recipients = cluster.ask(arrives)
        assert recipients == cluster.followers
        assert cluster.outcome(number)


def test_stopped_follower_costs_one_hedge_delay():
    cluster = Cluster()
    _, (stopped,) = cluster.ask()
    number, _ = cluster.ask(lambda each: each.target != stopped)
    cluster.advance(HEDGE_DELAY_S)
    cluster.settle(lambda each: each.target != stopped)
    assert cluster.outcome(number)


def test_batch_carries_only_the_votes_whose_decision_it_does_not_announce():
    cluster = Cluster()
    deferred = cluster.find_deferred_follower()
    *accepts, vote = (each.message for each in cluster.routers[cluster.leader].release(deferred))
    assert len(accepts) > 1
    assert {type(each) for each in accepts} == {Accept}
    assert (type(vote), vote.slot) == (Accepted, accepts[-1].slot)


def test_deferred_follower_lags_by_at_most_one_batch():
    cluster = Cluster()
    for _ in range(3 * DEFERRED_ACCEPTS_MAX):
        assert cluster.outcome(cluster.ask()[0])
        applied = [each.executor.applied_through for each in cluster.replicas.values()]
        assert max(applied) - min(applied) <= DEFERRED_ACCEPTS_MAX


def test_vote_for_a_new_leader_is_not_deferred():
    cluster = Cluster()
    deferred = cluster.find_deferred_follower()
    ballot = cluster.replicas[cluster.leader].proposer.ballot
    vote = Send(deferred, Accepted(Ballot(ballot.round + 1, deferred), 99, 0))
    assert cluster.routers[cluster.leader].defer_votes([vote]) == [vote]


def test_large_slot_is_not_deferred():
    cluster = Cluster()
    deferred = cluster.find_deferred_follower()
    cluster.write(bytes(CONFIRMED_BYTES_MAX))
    assert any(to == deferred and type(m) is Accept for _, to, m in cluster.messages)


def test_nothing_is_deferred_if_a_peer_is_distant():
    cluster = Cluster()
    leader = cluster.replicas[cluster.leader]
    leader.elector.distant_peers.add(cluster.identity[min(cluster.followers)])
    assert cluster.ask()[1] == cluster.followers


def test_session_read_at_the_deferred_follower_waits_for_no_timer():
    cluster = Cluster()
    number, recipients = cluster.ask()
    (deferred,) = cluster.followers - recipients
    slot = cluster.replicas[cluster.leader].executor.applied_through
    read = Read(number + 1, Level.SESSION, APP, b"", slot)
    cluster.handle(deferred, ReadsRequested([(CLIENT, read)]))
    cluster.settle()
    assert cluster.outcome(read.number) == (Status.DONE, 2 * COMMON)


@pytest.mark.parametrize("max_age_us", [0, 1_000_000])
def test_follower_that_has_served_a_read_is_not_deferred(max_age_us):
    cluster = Cluster()
    reader = cluster.find_deferred_follower()
    read = FreshRead(999, Level.LINEARIZABLE, APP, b"", 0, max_age_us)
    cluster.handle(reader, ReadsRequested([(CLIENT, read)]))
    cluster.settle()
    cluster.wait(READING_HEARTBEATS // 5)  # it no longer asks for prompt votes
    for _ in range(3):
        assert reader in cluster.ask()[1]


def test_follower_is_not_deferred_until_long_after_its_last_watch():
    cluster = Cluster()
    watcher = cluster.find_deferred_follower()
    number = cluster.watch(watcher, bytes(1000))  # it gets no event
    cluster.wait(READING_HEARTBEATS + 2)
    for _ in range(3):
        assert watcher in cluster.ask()[1]
    cluster.handle(watcher, WatchCancelled(CLIENT, number))
    cluster.wait(READING_HEARTBEATS + 2)
    assert cluster.find_deferred_follower() == watcher
