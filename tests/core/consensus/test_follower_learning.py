"""Followers that learn from votes: when they may, who gets the results, and what reads wait for."""

from __future__ import annotations

import pytest

from paxos.core.config import Configuration, Configurations, Member, Part
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.learner import Learner
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import DecidedRecord
from paxos.core.consensus.value import NOOP
from paxos.core.events import (
    ClientGone,
    DiskFull,
    PeerConnected,
    ReadsRequested,
    Received,
    ResultsSubscribed,
    WatchRequested,
)
from paxos.core.ids import Voter
from paxos.core.messages import (
    Accept,
    Accepted,
    BarrierAnswer,
    Decided,
    Level,
    ReadAnswer,
    Redirect,
    Status,
    SubscribeResults,
    SubscribeVotes,
    Watch,
)
from tests.core.consensus.distant_cluster import READER, SUBSCRIBER, WRITER, Cluster
from tests.core.consensus.membership_helpers import member_roles, request_change
from tests.core.replica_helpers import put, read

VOTERS = [Voter(node, 100 + node) for node in (1, 2, 3)]


def is_no_vote(transit):
    return not isinstance(transit.message, Accepted)


@pytest.mark.parametrize(
    ("voters", "quorums", "delays"), [(3, None, 1), (5, None, 2), (5, (4, 2), 1), (3, (1, 3), 2)]
)
def test_follower_answers_as_soon_as_it_has_a_phase_2_quorum_of_votes(voters, quorums, delays):
    cluster = Cluster(range(1, voters + 1), quorums=quorums)
    cluster.write()
    for _ in range(delays):
        assert cluster.answered() == []
        cluster.deliver(lambda transit: transit.target != cluster.leader)
    assert cluster.answered() == [SUBSCRIBER]
    assert cluster.decided(cluster.follower) == cluster.decided(cluster.leader) + 1


@pytest.mark.parametrize("slow", ["leader", "follower"])
def test_follower_waits_until_both_votes_are_durable(slow):
    cluster = Cluster()
    cluster.pause_sync(getattr(cluster, slow))
    cluster.write()
    cluster.settle()
    assert SUBSCRIBER not in cluster.answered()
    cluster.sync(getattr(cluster, slow))
    cluster.settle()
    assert SUBSCRIBER in cluster.answered()


def test_quorum_without_the_leaders_vote_decides_nothing_at_a_follower():
    cluster = Cluster(range(1, 6))
    cluster.pause_sync(cluster.leader)
    cluster.write()
    cluster.settle(lambda transit: transit.target != cluster.leader)
    assert cluster.answered() == []


def test_votes_of_different_ballots_do_not_form_a_quorum():
    cluster = Cluster()
    cluster.write()
    slot, other = cluster.decided(cluster.leader) + 1, cluster.identity[cluster.others[0]]
    cluster.handle(cluster.follower, Received(other, Accepted(Ballot(99, other.node), slot, 0)))
    cluster.settle(lambda transit: transit.target != cluster.leader)
    assert cluster.answered() == []


def test_votes_that_arrive_before_the_accept_are_kept():
    cluster = Cluster()
    cluster.write()
    cluster.deliver(lambda transit: isinstance(transit.message, Accepted))
    cluster.deliver(lambda transit: isinstance(transit.message, Accept))
    assert cluster.answered() == [SUBSCRIBER]


def test_votes_for_a_slot_decided_above_a_gap_are_discarded_when_the_gap_closes():
    learner = Learner(Configurations(Configuration(1, Quorums.majority(VOTERS)), 16))
    learner.decide(2, NOOP)
    learner.observe_vote(VOTERS[0], Accepted(Ballot(1, 1), 2, 0), 0)
    learner.decide(1, NOOP)
    assert learner._observed_votes == {}


def test_only_the_votes_that_a_subscriber_needs_are_shared():
    cluster = Cluster()
    cluster.write()
    cluster.deliver(is_no_vote)
    assert cluster.shared_votes() == [(cluster.leader, cluster.follower)]


def test_learned_slot_becomes_durable_through_a_watermark():
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    learned = cluster.decided(cluster.follower)
    cluster.write()
    cluster.deliver(lambda transit: isinstance(transit.message, Accept))
    assert DecidedRecord not in map(type, cluster.log[cluster.follower])
    assert cluster.start(cluster.follower).learner.decided_through == learned


def test_write_that_only_a_follower_acknowledged_survives_the_loss_of_the_leader():
    cluster = Cluster()
    cluster.write()
    cluster.settle(lambda transit: transit.target == cluster.follower)
    assert cluster.answered() == [SUBSCRIBER]
    cluster.messages.clear()
    cluster.stop(cluster.leader)
    cluster.start(cluster.follower)
    cluster.run_with_delay(3.0)
    (leader,) = cluster.leaders()
    assert cluster.replicas[leader].executor.query("r", b"") == (Status.DONE, b"new")


@pytest.mark.parametrize("voters", [3, 5])
@pytest.mark.parametrize("is_at_leader", [True, False])
def test_read_waits_for_a_write_that_only_a_follower_has_acknowledged(voters, is_at_leader):
    cluster = Cluster(range(1, voters + 1))
    cluster.write_until_only_the_follower_knows()
    if is_at_leader:
        cluster.handle(cluster.leader, ReadsRequested([(READER, read(1))]))
    else:
        cluster.read_at(cluster.others[0], 1)
    cluster.settle(lambda transit: not isinstance(transit.message, Accepted | Decided))
    assert cluster.answered(ReadAnswer) == []
    cluster.run_with_delay(0.05)
    assert [m.data for _, _, m in cluster.replies if isinstance(m, ReadAnswer)] == [b"new"]


def test_new_leaders_barrier_does_not_release_a_read_before_its_clients_last_slot():
    cluster = Cluster()
    unreached = cluster.decided(cluster.leader) + 100
    cluster.read_at(cluster.follower, 1, at_least=unreached)
    cluster.handle(cluster.follower, ReadsRequested([(READER, read(2, Level.SESSION, unreached))]))
    cluster.settle()
    cluster.stop(cluster.leader)
    cluster.run_with_delay(3.0)
    cluster.read_at(cluster.follower, 3)
    cluster.settle()
    assert [m.number for _, _, m in cluster.replies if isinstance(m, ReadAnswer)] == [3]


def test_read_does_not_wait_for_a_slot_whose_vote_was_not_shared():
    cluster = Cluster()
    cluster.handle(cluster.follower, ClientGone(SUBSCRIBER))
    cluster.run_with_delay(0.7)  # the subscription expires
    cluster.write()
    assert cluster.shared_votes() == []
    cluster.handle(cluster.leader, ReadsRequested([(READER, read(1))]))
    cluster.settle(is_no_vote)
    assert cluster.answered(ReadAnswer) == [READER]


def test_follower_does_not_learn_a_membership_change_before_the_leader():
    cluster = Cluster()
    request_change(cluster, member_roles([cluster.leader, cluster.follower], cluster.others))
    cluster.settle(lambda transit: is_no_vote(transit) or transit.target != cluster.leader)
    assert cluster.replicas[cluster.leader].proposer.is_changing
    assert cluster.configuration(cluster.follower).version == 1


def test_watch_subscribes_its_follower():
    cluster = Cluster()
    (other,) = cluster.others
    cluster.handle(other, WatchRequested(READER, Watch(1, "r", b"1", 0)))
    cluster.run_with_delay(1.0)  # longer than a subscription lasts without renewal
    cluster.write()
    cluster.deliver()
    assert cluster.answered(ReadAnswer) == [READER]


@pytest.mark.parametrize("reason", ["fast network", "full disk"])
def test_follower_does_not_subscribe(reason):
    cluster = Cluster(initial_configuration=Configuration(1, Quorums.majority(VOTERS)))
    if reason == "fast network":
        cluster.replicas[cluster.follower].elector.distant_peers.clear()
    cluster.handle(cluster.follower, DiskFull(reason == "full disk"))
    cluster.advance(1.0)
    assert not any(isinstance(message, SubscribeVotes) for _, _, message in cluster.messages)


def test_witness_redirects_a_subscriber():
    members = (Member(1, 101), Member(2, 102), Member(3, 103, Part.WITNESS))
    quorums = Quorums(frozenset(VOTERS), 2, 2)
    cluster = Cluster(initial_configuration=Configuration(1, quorums, members))
    cluster.handle(3, ResultsSubscribed(READER, cluster.session))
    assert cluster.answered(Redirect) == [READER]
    cluster.write_until_only_the_follower_knows()


def test_results_and_denials_go_only_to_the_owner_of_the_session():
    cluster = Cluster()
    cluster.authenticate_clients()
    cluster.enable_acl()
    cluster.session = cluster.open_session(cluster.leader, WRITER)
    anonymous = 14
    for client in (SUBSCRIBER, READER, anonymous):
        cluster.handle(cluster.follower, ResultsSubscribed(client, cluster.session))
    cluster.replies.clear()
    cluster.write_until_only_the_follower_knows()
    cluster.settle()
    cluster.replies.clear()
    # Eve's use of the session is rejected, and Anna must not take that for her own result.
    cluster.submit(cluster.leader, READER, put(cluster.session, 2, b"forged"))
    cluster.settle()
    assert cluster.answered() == [READER, READER]


def test_follower_with_a_less_common_python_version_sends_no_results():
    cluster = Cluster()
    for node in (cluster.leader, *cluster.others):
        cluster.handle(cluster.follower, PeerConnected(cluster.identity[node], python="3.99"))
    cluster.write()
    cluster.settle()
    assert cluster.answered() == [WRITER]


def test_subscription_from_before_the_acl_gets_the_results_of_its_name():
    cluster = Cluster()
    cluster.authenticate_clients()
    cluster.handle(cluster.follower, ResultsSubscribed(SUBSCRIBER, cluster.session))
    cluster.enable_acl()
    cluster.write_until_only_the_follower_knows()


def test_subscription_from_before_the_acl_gets_no_rejection_of_another_client():
    cluster = Cluster()
    cluster.authenticate_clients()
    cluster.handle(cluster.follower, ResultsSubscribed(READER, cluster.session))
    cluster.enable_acl()
    anonymous = 14
    cluster.submit(cluster.leader, anonymous, put(cluster.session, 2, b"rejected"))
    cluster.settle()
    assert cluster.answered() == [anonymous]


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (SubscribeVotes(), "SubscribeVotes()"),
        (SubscribeResults(4), "SubscribeResults(s4)"),
        (ResultsSubscribed(2, 4), "c2 subscribes to s4"),
        (BarrierAnswer(3, Ballot(3, 1), 9, 11), "BarrierAnswer(#3 3.1 decided=9 shared=11)"),
    ],
)
def test_subscription_messages_have_a_short_string_form(message, text):
    assert str(message) == text


def test_follower_with_other_code_than_the_leader_leaves_the_response_to_the_leader():
    cluster = Cluster()
    leader = cluster.identity[cluster.leader]
    cluster.handle(cluster.follower, PeerConnected(leader, has_same_code=False))
    cluster.write()
    cluster.settle()
    assert cluster.answered() == [WRITER]
