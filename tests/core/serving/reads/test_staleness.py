"""Follower reads and bounded staleness: when a replica may answer from its own state."""

from __future__ import annotations

import pytest

from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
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
from paxos.core.replica import Role
from paxos.core.serving.reads.barrier import ReadBarrier, RemoteBarrierRequest
from paxos.core.serving.reads.staleness import (
    BARRIER_REQUESTS_MAX,
    BARRIER_RESPONSES_MAX,
    NEVER_SYNCED_US,
    StalenessTracker,
    TimedRead,
)
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.replica_helpers import answers, machines, others, put

B = Ballot(3, 1)


def fresh_read(number: int, max_age: int = 0, at_least: int = 0) -> FreshRead:
    return FreshRead(number, Level.LINEARIZABLE, "r", b"", at_least, max_age)


def cluster_with_value(
    voters: tuple[int, ...] = (1, 2, 3),
    limits: Limits | None = None,
) -> tuple[SteppedCluster, NodeId, NodeId, int]:
    """Return a cluster that holds b"x", its leader, a follower, and a session."""
    founders = frozenset(Voter(node, 100 + node) for node in voters)
    founding = Configuration(1, Quorums.majority(founders))
    cluster = SteppedCluster(machines=machines, initial_configuration=founding, limits=limits)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    return cluster, leader, others(cluster, leader)[0], session


def is_barrier_message(transit: InFlightMessage) -> bool:
    return isinstance(transit.message, BarrierRequest | BarrierAnswer)


# --- at a follower ---


def test_follower_serves_linearizable_reads_after_one_barrier_request() -> None:
    cluster, leader, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1)), (6, fresh_read(2))]))
    assert not answers(cluster, ReadAnswer) and not answers(cluster, FreshAnswer)
    assert [(t.source, t.target) for t in cluster.messages if is_barrier_message(t)] == [
        (follower, leader)
    ]
    cluster.settle(is_barrier_message)
    slot = cluster.replicas[leader].executor.applied_through
    assert [(node, client, m) for node, client, m in answers(cluster, FreshAnswer)] == [
        (follower, 5, FreshAnswer(1, Status.DONE, slot, b"x", 0)),
        (follower, 6, FreshAnswer(2, Status.DONE, slot, b"x", 0)),
    ]


def test_barrier_needs_no_heartbeat_if_requester_and_leader_form_a_quorum() -> None:
    cluster, _, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1))]))
    cluster.deliver(is_barrier_message)
    assert not [t for t in cluster.messages if isinstance(t.message, Heartbeat)]
    assert [type(t.message) for t in cluster.messages] == [BarrierAnswer]


def test_barrier_with_five_voters_waits_for_a_heartbeat_round() -> None:
    cluster, leader, follower, _ = cluster_with_value(voters=(1, 2, 3, 4, 5))
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1))]))
    cluster.deliver(is_barrier_message)
    assert {t.source for t in cluster.messages if isinstance(t.message, Heartbeat)} == {leader}
    assert not [t for t in cluster.messages if is_barrier_message(t)]
    cluster.settle()
    assert [m.data for _, _, m in answers(cluster, FreshAnswer)] == [b"x"]


def test_barrier_request_with_a_higher_ballot_makes_the_leader_step_down() -> None:
    cluster, leader, follower, _ = cluster_with_value()
    question = BarrierRequest(9, Ballot(99, follower))
    cluster.handle(leader, Received(cluster.identity[follower], question))
    assert not [t for t in cluster.messages if isinstance(t.message, BarrierAnswer)]
    assert cluster.leaders() == []


def test_pending_follower_read_gets_a_response_after_a_leader_change() -> None:
    cluster, leader, follower, _ = cluster_with_value(voters=(1, 2, 3, 4, 5))
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1))]))
    cluster.deliver(is_barrier_message)
    higher = BarrierRequest(9, Ballot(99, follower))
    cluster.handle(leader, Received(cluster.identity[follower], higher))
    cluster.run(3.0)
    assert {client for _, client, _ in cluster.replies} >= {5}
    assert 0 not in {client for _, client, _ in cluster.replies}


def test_follower_drops_barrier_requests() -> None:
    cluster, _, follower, _ = cluster_with_value()
    asker = cluster.identity[others(cluster, follower)[0]]
    cluster.handle(follower, Received(asker, BarrierRequest(9, B)))
    assert not [t for t in cluster.messages if isinstance(t.message, BarrierAnswer)]
    dropped = cluster.replicas[follower].status(cluster.now).dropped
    assert dropped["asked for a barrier, and does not lead"] == 1


def test_read_arriving_after_a_barrier_request_waits_for_the_next_barrier() -> None:
    """The earlier barrier may miss writes that were acknowledged in between."""
    cluster, leader, follower, session = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1))]))
    cluster.deliver(lambda t: isinstance(t.message, BarrierRequest))  # the leader has answered
    cluster.submit(leader, 7, put(session, 2, b"y"))
    third = next(node for node in others(cluster, leader) if node != follower)
    cluster.settle(lambda t: {t.source, t.target} == {leader, third})  # the write is decided
    cluster.handle(follower, ReadsRequested([(6, fresh_read(2))]))
    cluster.settle()
    told = {m.number: m.data for _, _, m in answers(cluster, FreshAnswer)}
    assert told == {1: b"x", 2: b"y"}


def test_leader_and_single_node_serve_bounded_staleness_reads() -> None:
    for voters in ((1,), (1, 2, 3)):
        cluster, leader = (
            cluster_with_value(voters=voters)[:2] if len(voters) > 1 else single_node_cluster()
        )
        cluster.handle(leader, ReadsRequested([(5, fresh_read(1, 500_000))]))
        cluster.settle()
        assert [m.data for _, _, m in answers(cluster, FreshAnswer)] == [b"x"]


def single_node_cluster() -> tuple[SteppedCluster, NodeId]:
    cluster = SteppedCluster(voters=(1,), machines=machines)
    cluster.run(2.0)
    session = cluster.open_session(1, 7)
    cluster.submit(1, 7, put(session, 1, b"x"))
    return cluster, 1


# --- bounded staleness ---


def test_read_within_the_staleness_bound_is_served_locally_with_its_age() -> None:
    cluster, _, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1, 300_000))]))
    cluster.settle()
    cluster.advance(0.1)
    cluster.messages.clear()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(2, 300_000))]))
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 100_000]
    assert cluster.messages == []


def test_follower_refreshes_early_and_blocks_reads_once_too_stale() -> None:
    cluster, _, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1, 300_000))]))
    cluster.settle()
    cluster.advance(0.2)
    cluster.handle(follower, ReadsRequested([(5, fresh_read(2, 300_000))]))
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 200_000]
    assert [t for t in cluster.messages if is_barrier_message(t)]  # while this one is answered
    cluster.drop(is_barrier_message)
    cluster.run(0.3, lambda t: not is_barrier_message(t))
    cluster.handle(follower, ReadsRequested([(5, fresh_read(3, 300_000))]))
    assert len(answers(cluster, FreshAnswer)) == 2
    cluster.run(0.3)
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0, 200_000, 0]


def test_bounded_staleness_read_waits_for_its_minimum_slot() -> None:
    cluster, leader, follower, session = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1, 10**7))]))
    cluster.settle()
    cluster.submit(leader, 7, put(session, 2, b"y"))
    third = next(node for node in others(cluster, leader) if node != follower)
    cluster.settle(lambda t: {t.source, t.target} == {leader, third})
    seen = cluster.replicas[leader].executor.applied_through
    cluster.messages.clear()
    cluster.handle(
        follower, ReadsRequested([(5, fresh_read(2, 10**7)), (5, fresh_read(3, 10**7, seen))])
    )
    cluster.run(0.5)
    assert {m.number: m.data for _, _, m in answers(cluster, FreshAnswer)} == {
        1: b"x",
        2: b"x",
        3: b"y",
    }


def test_lagging_follower_reports_no_age_for_reads_that_waited_for_a_barrier() -> None:
    """It has more barrier responses than it keeps, so it forgets those of some reads."""
    cluster, leader, follower, session = cluster_with_value()
    count = BARRIER_RESPONSES_MAX + 3
    for number in range(1, count + 1):
        cluster.submit(leader, 7, put(session, number + 1, b"y"))
        cluster.settle(lambda t: follower not in (t.source, t.target))
        cluster.advance(0.001)
        cluster.handle(follower, ReadsRequested([(5, fresh_read(number, 1))]))
        cluster.settle(is_barrier_message)
    assert not answers(cluster, FreshAnswer)
    cluster.run(0.5)  # the delayed Accepts arrive, and it applies them one by one
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [0] * count


def test_partitioned_follower_serves_only_reads_within_their_staleness_bound() -> None:
    cluster, _, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1, 10**7))]))
    cluster.settle()
    cluster.run(3.0, lambda t: follower not in (t.source, t.target))
    asked = [(5, fresh_read(2, 10**7)), (5, fresh_read(3, 10**6)), (5, fresh_read(4))]
    cluster.handle(follower, ReadsRequested(asked))
    ages = {m.number: m.age for _, _, m in answers(cluster, FreshAnswer)}
    assert ages == {1: 0, 2: pytest.approx(3_000_000, abs=20_000)}
    why = f"n{follower} hears no leader, and its state is up to 3.0 s old".encode()
    refused = [m for _, _, m in answers(cluster, ReadAnswer) if m.status is Status.REFUSED]
    assert [(m.number, m.data) for m in refused] == [(3, why), (4, why)]


def test_read_is_rejected_with_the_reason_if_barrier_requests_are_lost() -> None:
    cluster, leader, follower, _ = cluster_with_value()
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1))]))
    cluster.run(1.0, lambda t: not is_barrier_message(t))
    ((_, _, refused),) = answers(cluster, ReadAnswer)
    why = f"n{follower} has no answer from leader n{leader}, and its state is of unknown age"
    assert refused.data == why.encode()


def test_node_that_never_had_a_leader_rejects_bounded_staleness_reads() -> None:
    cluster = SteppedCluster(machines=machines)
    cluster.handle(2, ReadsRequested([(5, fresh_read(1, 10**12))]))
    ((_, _, refused),) = answers(cluster, ReadAnswer)
    assert refused.data == b"n2 hears no leader, and its state is of unknown age"


def test_pending_reads_are_limited_per_client_and_dropped_on_disconnect() -> None:
    cluster, _, follower, _ = cluster_with_value(limits=Limits(reads_max=1))
    cluster.handle(
        follower, ReadsRequested([(5, fresh_read(1)), (5, fresh_read(2)), (6, fresh_read(3))])
    )
    refused = [m.number for _, _, m in answers(cluster, ReadAnswer)]
    assert refused == [2]
    cluster.handle(follower, ClientGone(6))
    cluster.settle()
    assert [(c, m.number) for _, c, m in answers(cluster, FreshAnswer)] == [(5, 1)]


def test_witness_redirects_bounded_staleness_reads() -> None:
    cluster = SteppedCluster(others={9: frozenset({Role.ACCEPTOR})}, machines=machines)
    cluster.run(2.0)
    cluster.handle(9, ReadsRequested([(5, fresh_read(1, 10**6))]))
    assert [type(m) for _, client, m in cluster.replies if client == 5] == [Redirect]


# --- the staleness tracker ---


def pending_read(number: int, max_age: int = 0, at: int = 0) -> TimedRead:
    return TimedRead(number, Level.LINEARIZABLE, "r", b"", 0, max_age, at)


def request_barrier(
    ages: StalenessTracker, seconds: float, leader: NodeId = 1, slept: int = 0
) -> int | None:
    """Send a barrier request and return its number, or None if one is still pending."""
    for send in ages.request_barrier(leader, B, Instant(seconds, 0, slept)):
        assert isinstance(send.message, BarrierRequest)
        assert (send.to, send.message.promised) == (leader, B)
        return send.message.number
    return None


def test_barrier_request_is_retried_on_timeout_or_failover_and_late_response_is_used() -> None:
    ages = StalenessTracker(100)
    ages.wait(5, pending_read(1))
    assert [request_barrier(ages, 1.0), request_barrier(ages, 1.1), request_barrier(ages, 1.3)] == [
        101,
        None,
        102,
    ]
    assert request_barrier(ages, 1.4, leader=2) == 103
    ages.wait(5, pending_read(2))
    assert [read.number for _, read in ages.on_response(101, 7)] == [1]
    assert ages.age(2_000_000, 6) > -NEVER_SYNCED_US
    assert ages.age(2_000_000, 7) == 1_000_000
    assert ages.on_response(101, 9) == []
    assert ages.on_response(103, 8) == []
    assert ages.needs_barrier
    assert ages.age(2_000_000, 8) == 600_000


def test_staleness_includes_system_suspend_time() -> None:
    ages = StalenessTracker(0)
    number = request_barrier(ages, 1.0, slept=5_000_000)
    assert number is not None
    ages.on_response(number, 1)
    assert ages.age(Instant(1.5, 0, 65_000_000).elapsed, 1) == 60_500_000


HOUR_US = 3600 * 10**6


@pytest.mark.parametrize("earlier_step_us", [0, HOUR_US, -2 * HOUR_US])
@pytest.mark.parametrize(("wall_us", "age_us"), [(HOUR_US, HOUR_US), (-HOUR_US, 10**6), (0, 10**6)])
def test_age_is_the_larger_of_both_clocks_times_since_the_barrier(earlier_step_us, wall_us, age_us):
    ages, wall = StalenessTracker(0), 100 * HOUR_US
    for now in (Instant(1.0, wall - earlier_step_us), Instant(2.0, wall)):
        (send,) = ages.request_barrier(1, B, now)
        ages.on_response(send.message.number, 1)
    assert ages.age(ages.time(Instant(3.0, wall + wall_us)), 1) == age_us


@pytest.mark.parametrize("is_barrier_in_flight", [False, True])
def test_pause_that_only_the_wall_clock_shows_costs_one_barrier(is_barrier_in_flight):
    cluster, _, follower, _ = cluster_with_value()

    def is_answered_at_once(number):
        cluster.handle(follower, ReadsRequested([(5, fresh_read(number, max_age=10**6))]))
        return number in [each.number for _, _, each in answers(cluster, FreshAnswer)]

    assert not is_answered_at_once(1)
    if not is_barrier_in_flight:
        cluster.settle()
        assert is_answered_at_once(2)
    cluster.now = cluster.now._replace(wall=cluster.now.wall + HOUR_US)
    cluster.settle()
    assert not is_answered_at_once(3)
    cluster.settle()
    assert is_answered_at_once(4)


def test_unsolicited_barrier_response_is_ignored() -> None:
    ages = StalenessTracker(0)
    ages.wait(5, pending_read(1))
    assert ages.on_response(1, 0) == []
    assert not ages.is_fresh_enough(pending_read(2, 10**9), 0)


def test_newer_barrier_for_the_same_slot_reduces_staleness() -> None:
    ages = StalenessTracker(0)
    for second in (1.0, 2.0):
        number = request_barrier(ages, second)
        assert number is not None
        ages.on_response(number, 7)
    assert ages.age(3_000_000, 7) == 1_000_000


def test_lagging_replica_keeps_its_oldest_and_newest_barrier() -> None:
    ages = StalenessTracker(0)
    for second in range(3 * BARRIER_RESPONSES_MAX):
        number = request_barrier(ages, float(second))
        assert number is not None
        ages.on_response(number, 10 + second)
    assert ages.age(100_000_000, 10) == 100_000_000
    assert (
        ages.age(100_000_000, 10 + 3 * BARRIER_RESPONSES_MAX)
        == (101 - 3 * BARRIER_RESPONSES_MAX) * 1_000_000
    )


def test_each_new_read_gets_an_overlapping_barrier_request_up_to_the_limit() -> None:
    ages, now = StalenessTracker(0), Instant(1.0, 0)
    for number in range(BARRIER_REQUESTS_MAX + 1):
        ages.wait(5, pending_read(number))
        assert len(ages.request_barrier(1, B, now, True)) == (number < BARRIER_REQUESTS_MAX)
        assert ages.request_barrier(1, B, now, True) == []
    assert [read.number for _, read in ages.on_response(2, 0)] == [0, 1]


def test_outstanding_barrier_requests_are_limited() -> None:
    ages = StalenessTracker(0)
    ages.wait(5, pending_read(1))
    numbers = [request_barrier(ages, float(second)) for second in range(BARRIER_REQUESTS_MAX + 1)]
    first, second, *_ = numbers
    assert first is not None and second is not None
    assert ages.on_response(first, 0) == []
    assert len(ages.on_response(second, 0)) == 1


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (BarrierRequest(3, B), "BarrierRequest(#3 promised=3.1)"),
        (BarrierAnswer(3, B, 9), "BarrierAnswer(#3 3.1 decided=9)"),
        (fresh_read(4, 500), "FreshRead(#4 500us r)"),
        (FreshAnswer(4, 0, 9, b"", 7), "FreshAnswer(#4 done slot=9 age=7us)"),
    ],
)
def test_follower_read_messages_have_a_short_string_form(message: object, text: str) -> None:
    assert str(message) == text


def test_barrier_responds_only_to_the_latest_request_of_each_replica() -> None:
    """The response to the latest request also serves the reads that waited for earlier ones."""
    voter, barrier = Voter(1, 101), ReadBarrier()
    for question in (
        RemoteBarrierRequest(2, 7),
        RemoteBarrierRequest(3, 7),
        RemoteBarrierRequest(2, 8),
    ):
        barrier.add_remote_request(question)
    assert (len(barrier), barrier.needs_round) == (2, True)
    barrier.begin(1, 5, (Configuration(1, Quorums.majority([voter])),))
    barrier.add_remote_request(RemoteBarrierRequest(3, 8))
    assert barrier.confirm(voter, 1) == (
        5,
        [RemoteBarrierRequest(2, 8), RemoteBarrierRequest(3, 7)],
    )
    assert barrier.abandon() == []
    assert len(barrier) == 0


def test_reads_use_the_staleness_tracker_assigned_to_the_replica() -> None:
    class FixedAge(StalenessTracker):
        def age(self, at: int, applied_through: int) -> int:
            return 7

    cluster, _, follower, _ = cluster_with_value()
    replica, tracker = cluster.replicas[follower], FixedAge(0)
    replica.staleness = tracker
    cluster.handle(follower, ReadsRequested([(5, fresh_read(1, max_age=1000))]))
    assert replica.staleness is tracker
    assert [m.age for _, _, m in answers(cluster, FreshAnswer)] == [7]
