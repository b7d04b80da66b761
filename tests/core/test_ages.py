"""Follower reads and bounded staleness: when a replica may answer from its own state."""

from __future__ import annotations

import pytest

from paxos.core.ballot import Ballot
from paxos.core.config import FEATURE_AGES, Configuration
from paxos.core.events import ClientGone, ReadsRequested, Received
from paxos.core.ids import Instant, NodeId, Voter
from paxos.core.limits import Limits
from paxos.core.messages import (
    BarrierAnswer,
    BarrierRequest,
    FreshAnswer,
    FreshRead,
    Heartbeat,
    Level,
    ReadAnswer,
    Redirect,
    Status,
)
from paxos.core.quorum import Quorums
from paxos.core.reads.barrier import ReadBarrier, RemoteRequest
from paxos.core.reads.staleness import BARRIER_REQUESTS_MAX, NEVER, NOTES_MAX, Staleness, TakenRead
from paxos.core.replica import Role
from paxos.testing.stepped import Stepped, Transit
from tests.core.test_replica import answers, machines, others, put

B = Ballot(3, 1)


def fresh(number: int, max_age: int = 0, at_least: int = 0) -> FreshRead:
    return FreshRead(number, Level.LINEARIZABLE, "r", b"", at_least, max_age)


def written(
    voters: tuple[int, ...] = (1, 2, 3), limits: Limits | None = None, feature: int = FEATURE_AGES
) -> tuple[Stepped, NodeId, NodeId, int]:
    """Return a cluster that holds b"x", its leader, a follower, and a session."""
    founders = frozenset(Voter(node, 100 + node) for node in voters)
    founding = Configuration(1, Quorums.majority(founders), feature=feature)
    cluster = Stepped(machines=machines, founding=founding, limits=limits)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    return cluster, leader, others(cluster, leader)[0], session


def about_barriers(transit: Transit) -> bool:
    return isinstance(transit.message, BarrierRequest | BarrierAnswer)


# --- at a follower ---


def test_linearizable_read_at_a_follower_is_answered_there_after_one_question() -> None:
    cluster, leader, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1)), (6, fresh(2))]))
    assert not answers(cluster, ReadAnswer) and not answers(cluster, FreshAnswer)
    assert [(t.source, t.target) for t in cluster.messages if about_barriers(t)] == [
        (follower, leader)
    ]
    cluster.settle(about_barriers)
    slot = cluster.replicas[leader].executor.applied_through
    assert [(node, client, m) for node, client, m in answers(cluster, FreshAnswer)] == [
        (follower, 5, FreshAnswer(1, Status.DONE, slot, b"x", 0)),
        (follower, 6, FreshAnswer(2, Status.DONE, slot, b"x", 0)),
    ]


def test_barrier_is_confirmed_by_who_asks_and_the_leader_where_they_are_a_quorum() -> None:
    cluster, _, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1))]))
    cluster.deliver(about_barriers)
    assert not [t for t in cluster.messages if isinstance(t.message, Heartbeat)]
    assert [type(t.message) for t in cluster.messages] == [BarrierAnswer]


def test_barrier_of_five_voters_waits_for_a_round_of_the_leader() -> None:
    cluster, leader, follower, _ = written(voters=(1, 2, 3, 4, 5))
    cluster.handle(follower, ReadsRequested([(5, fresh(1))]))
    cluster.deliver(about_barriers)
    assert {t.source for t in cluster.messages if isinstance(t.message, Heartbeat)} == {leader}
    assert not [t for t in cluster.messages if about_barriers(t)]
    cluster.settle()
    assert [m.data for _, _, m in answers(cluster, FreshAnswer)] == [b"x"]


def test_who_has_promised_a_higher_ballot_gets_no_barrier_and_the_leader_stops() -> None:
    cluster, leader, follower, _ = written()
    question = BarrierRequest(9, Ballot(99, follower))
    cluster.handle(leader, Received(cluster.identity[follower], question))
    assert not [t for t in cluster.messages if isinstance(t.message, BarrierAnswer)]
    assert cluster.leaders() == []


def test_barrier_that_waits_when_its_leader_stops_is_asked_of_the_next_one() -> None:
    cluster, leader, follower, _ = written(voters=(1, 2, 3, 4, 5))
    cluster.handle(follower, ReadsRequested([(5, fresh(1))]))
    cluster.deliver(about_barriers)
    higher = BarrierRequest(9, Ballot(99, follower))
    cluster.handle(leader, Received(cluster.identity[follower], higher))
    cluster.run(3.0)
    assert {client for _, client, _ in cluster.replies} >= {5}
    assert 0 not in {client for _, client, _ in cluster.replies}


def test_node_that_does_not_lead_gives_no_barrier() -> None:
    cluster, _, follower, _ = written()
    asker = cluster.identity[others(cluster, follower)[0]]
    cluster.handle(follower, Received(asker, BarrierRequest(9, B)))
    assert not [t for t in cluster.messages if isinstance(t.message, BarrierAnswer)]
    dropped = cluster.replicas[follower].status(cluster.now).dropped
    assert dropped["asked for a barrier, and does not lead"] == 1


def test_read_that_comes_after_a_question_left_waits_for_the_next() -> None:
    """The earlier barrier may miss writes that were acknowledged in between."""
    cluster, leader, follower, session = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1))]))
    cluster.deliver(lambda t: isinstance(t.message, BarrierRequest))  # the leader has answered
    cluster.submit(leader, 7, put(session, 2, b"y"))
    third = next(node for node in others(cluster, leader) if node != follower)
    cluster.settle(lambda t: {t.source, t.target} == {leader, third})  # the write is decided
    cluster.handle(follower, ReadsRequested([(6, fresh(2))]))
    cluster.settle()
    told = {m.number: m.data for _, _, m in answers(cluster, FreshAnswer)}
    assert told == {1: b"x", 2: b"y"}


def test_leader_and_a_cluster_of_one_answer_such_reads_as_well() -> None:
    for voters in ((1,), (1, 2, 3)):
        cluster, leader = written(voters=voters)[:2] if len(voters) > 1 else lonely()
        cluster.handle(leader, ReadsRequested([(5, fresh(1, 500_000))]))
        cluster.settle()
        assert [m.data for _, _, m in answers(cluster, FreshAnswer)] == [b"x"]


def lonely() -> tuple[Stepped, NodeId]:
    cluster = Stepped(voters=(1,), machines=machines)
    cluster.run(2.0)
    session = cluster.open_session(1, 7)
    cluster.submit(1, 7, put(session, 1, b"x"))
    return cluster, 1


# --- bounded staleness ---


def test_state_of_a_proven_age_answers_at_once_and_says_the_age() -> None:
    cluster, _, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1, 300_000))]))
    cluster.settle()
    cluster.advance(0.1)
    cluster.messages.clear()
    cluster.handle(follower, ReadsRequested([(5, fresh(2, 300_000))]))
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 100_000]
    assert cluster.messages == []


def test_state_that_gets_too_old_is_brought_up_to_date_ahead_of_time_or_first() -> None:
    cluster, _, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1, 300_000))]))
    cluster.settle()
    cluster.advance(0.2)
    cluster.handle(follower, ReadsRequested([(5, fresh(2, 300_000))]))
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 200_000]
    assert [t for t in cluster.messages if about_barriers(t)]  # while this one is answered
    cluster.lose(about_barriers)
    cluster.run(0.3, lambda t: not about_barriers(t))
    cluster.handle(follower, ReadsRequested([(5, fresh(3, 300_000))]))
    assert len(answers(cluster, FreshAnswer)) == 2
    cluster.run(0.3)
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 200_000, 0]


def test_read_of_a_bounded_age_can_ask_for_what_its_client_has_seen() -> None:
    cluster, leader, follower, session = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1, 10**7))]))
    cluster.settle()
    cluster.submit(leader, 7, put(session, 2, b"y"))
    third = next(node for node in others(cluster, leader) if node != follower)
    cluster.settle(lambda t: {t.source, t.target} == {leader, third})
    seen = cluster.replicas[leader].executor.applied_through
    cluster.messages.clear()
    cluster.handle(follower, ReadsRequested([(5, fresh(2, 10**7)), (5, fresh(3, 10**7, seen))]))
    cluster.run(0.5)
    assert {m.number: m.data for _, _, m in answers(cluster, FreshAnswer)} == {
        1: b"x",
        2: b"x",
        3: b"y",
    }


def test_cut_off_follower_answers_while_it_can_prove_the_age_and_then_says_why_not() -> None:
    cluster, _, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1, 10**7))]))
    cluster.settle()
    cluster.run(3.0, lambda t: follower not in (t.source, t.target))
    asked = [(5, fresh(2, 10**7)), (5, fresh(3, 10**6)), (5, fresh(4))]
    cluster.handle(follower, ReadsRequested(asked))
    ages = {m.number: m.age for _, _, m in answers(cluster, FreshAnswer)}
    assert ages == {1: 0, 2: pytest.approx(3_000_000, abs=20_000)}
    why = f"n{follower} hears no leader, and its state is up to 3.0 s old".encode()
    refused = [m for _, _, m in answers(cluster, ReadAnswer) if m.status is Status.REFUSED]
    assert [(m.number, m.data) for m in refused] == [(3, why), (4, why)]


def test_follower_whose_questions_get_lost_says_so() -> None:
    cluster, leader, follower, _ = written()
    cluster.handle(follower, ReadsRequested([(5, fresh(1))]))
    cluster.run(1.0, lambda t: not about_barriers(t))
    ((_, _, refused),) = answers(cluster, ReadAnswer)
    why = f"n{follower} has no answer from leader n{leader}, and its state is of unknown age"
    assert refused.data == why.encode()


def test_node_that_never_heard_a_leader_has_a_state_of_unknown_age() -> None:
    cluster = Stepped(machines=machines)
    cluster.handle(2, ReadsRequested([(5, fresh(1, 10**12))]))
    ((_, _, refused),) = answers(cluster, ReadAnswer)
    assert refused.data == b"n2 hears no leader, and its state is of unknown age"


def test_reads_over_the_bound_of_a_client_are_refused_and_those_of_a_gone_one_forgotten() -> None:
    cluster, _, follower, _ = written(limits=Limits(reads_max=1))
    cluster.handle(follower, ReadsRequested([(5, fresh(1)), (5, fresh(2)), (6, fresh(3))]))
    refused = [m.number for _, _, m in answers(cluster, ReadAnswer)]
    assert refused == [2]
    cluster.handle(follower, ClientGone(6))
    cluster.settle()
    assert [(c, m.number) for _, c, m in answers(cluster, FreshAnswer)] == [(5, 1)]


def test_witness_sends_such_reads_to_the_leader() -> None:
    cluster = Stepped(others={9: frozenset({Role.ACCEPTOR})}, machines=machines)
    cluster.run(2.0)
    cluster.handle(9, ReadsRequested([(5, fresh(1, 10**6))]))
    assert [type(m) for _, client, m in cluster.replies if client == 5] == [Redirect]


# --- below the feature level ---


def test_follower_below_the_feature_redirects_and_asks_nothing() -> None:
    cluster, leader, follower, _ = written(feature=FEATURE_AGES - 1)
    cluster.messages.clear()
    cluster.handle(follower, ReadsRequested([(5, fresh(1)), (5, fresh(2, 10**6))]))
    assert [m for _, c, m in cluster.replies if c == 5] == [Redirect(leader)]
    cluster.handle(leader, ReadsRequested([(6, fresh(1)), (6, fresh(2, 10**6))]))
    cluster.settle()
    assert [m.data for _, _, m in answers(cluster, FreshAnswer)] == [b"x", b"x"]
    assert not [t for t in cluster.messages if about_barriers(t)]


def test_read_that_waits_at_a_leader_below_the_feature_goes_with_the_lead() -> None:
    cluster, leader, follower, _ = written(feature=FEATURE_AGES - 1)
    cluster.handle(leader, ReadsRequested([(6, fresh(1))]))
    cluster.messages.clear()  # nobody confirms
    higher = Ballot(99, follower)
    claim = Heartbeat(10**9, higher, True, 0)
    cluster.handle(leader, Received(cluster.identity[follower], claim))
    assert [m for _, c, m in cluster.replies if c == 6] == [Redirect(follower)]


# --- the staleness tracker ---


def taken(number: int, max_age: int = 0, at: int = 0) -> TakenRead:
    return TakenRead(number, Level.LINEARIZABLE, "r", b"", 0, max_age, at)


def asked(ages: Staleness, seconds: float, leader: NodeId = 1, slept: int = 0) -> int | None:
    """Send a barrier request and return its number, or None if one is still pending."""
    for send in ages.ask(leader, B, Instant(seconds, 0, slept)):
        assert isinstance(send.message, BarrierRequest)
        assert (send.to, send.message.promised) == (leader, B)
        return send.message.number
    return None


def test_question_is_repeated_after_a_while_or_to_another_leader_and_either_answer_counts() -> None:
    ages = Staleness(100)
    ages.wait(5, taken(1))
    assert [asked(ages, 1.0), asked(ages, 1.1), asked(ages, 1.3)] == [101, None, 102]
    assert asked(ages, 1.4, leader=2) == 103
    ages.wait(5, taken(2))
    assert [read.number for _, read in ages.answered(101, 7)] == [1]
    assert ages.age(2_000_000, 6) > -NEVER
    assert ages.age(2_000_000, 7) == 1_000_000
    assert ages.answered(101, 9) == []
    assert ages.answered(103, 8) == []
    assert ages.wants_barrier
    assert ages.age(2_000_000, 8) == 600_000


def test_age_counts_the_time_that_the_machine_slept() -> None:
    ages = Staleness(0)
    number = asked(ages, 1.0, slept=5_000_000)
    assert number is not None
    ages.answered(number, 1)
    assert ages.age(Instant(1.5, 0, 65_000_000).elapsed, 1) == 60_500_000


def test_answer_that_was_never_asked_for_proves_nothing() -> None:
    ages = Staleness(0)
    ages.wait(5, taken(1))
    assert ages.answered(1, 0) == []
    assert not ages.suffices(taken(2, 10**9), 0)


def test_later_note_of_the_same_slot_takes_the_place_of_the_earlier() -> None:
    ages = Staleness(0)
    for second in (1.0, 2.0):
        number = asked(ages, second)
        assert number is not None
        ages.answered(number, 7)
    assert ages.age(3_000_000, 7) == 1_000_000


def test_notes_of_a_replica_that_stays_behind_are_bounded_and_the_oldest_still_comes_true() -> None:
    ages = Staleness(0)
    for second in range(3 * NOTES_MAX):
        number = asked(ages, float(second))
        assert number is not None
        ages.answered(number, 10 + second)
    assert ages.age(100_000_000, 10) == 100_000_000
    assert ages.age(100_000_000, 10 + 3 * NOTES_MAX) == (101 - 3 * NOTES_MAX) * 1_000_000


def test_questions_without_an_answer_are_bounded() -> None:
    ages = Staleness(0)
    ages.wait(5, taken(1))
    numbers = [asked(ages, float(second)) for second in range(BARRIER_REQUESTS_MAX + 1)]
    first, second, *_ = numbers
    assert first is not None and second is not None
    assert ages.answered(first, 0) == []
    assert len(ages.answered(second, 0)) == 1


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (BarrierRequest(3, B), "BarrierRequest(#3 promised=3.1)"),
        (BarrierAnswer(3, B, 9), "BarrierAnswer(#3 3.1 decided=9)"),
        (fresh(4, 500), "FreshRead(#4 500us r)"),
        (FreshAnswer(4, 0, 9, b"", 7), "FreshAnswer(#4 done slot=9 age=7us)"),
    ],
)
def test_text_of_what_travels_about_ages_is_short(message: object, text: str) -> None:
    assert str(message) == text


def test_barrier_answers_only_the_last_question_of_each_replica() -> None:
    """The response to the latest request also serves the reads that waited for earlier ones."""
    voter, barrier = Voter(1, 101), ReadBarrier()
    for question in (RemoteRequest(2, 7), RemoteRequest(3, 7), RemoteRequest(2, 8)):
        barrier.ask(question)
    assert (len(barrier), barrier.wants_round) == (2, True)
    barrier.begin(1, 5)
    barrier.ask(RemoteRequest(3, 8))
    alone = (Configuration(1, Quorums.majority([voter])),)
    assert barrier.confirm(voter, 1, alone) == (5, [RemoteRequest(2, 8), RemoteRequest(3, 7)])
    assert barrier.abandon() == []
    assert len(barrier) == 0


def test_reads_use_the_staleness_tracker_assigned_to_the_replica() -> None:
    class FixedAge(Staleness):
        def age(self, at: int, applied_through: int) -> int:
            return 7

    cluster, _, follower, _ = written()
    replica, tracker = cluster.replicas[follower], FixedAge(0)
    replica.ages = tracker
    cluster.handle(follower, ReadsRequested([(5, fresh(1, max_age=1000))]))
    assert replica.ages is tracker
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [7]
