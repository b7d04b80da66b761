"""The replica on a stepped cluster: durability, catch-up, leadership, reads and watches."""

from __future__ import annotations

import random
from typing import Any

import pytest

from benchmarks.support.call_counter import CallCounter
from paxos.codec import unpack_batch, wrap_submission
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.catch_up import PEER_RETRY_THRESHOLD, PEER_SWITCH_THRESHOLD
from paxos.core.consensus.proposer import Phase
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import DecidedRecord, WatermarkRecord, replay
from paxos.core.consensus.value import NOOP, Value
from paxos.core.effects import Effect, Persist, Reply, Send
from paxos.core.events import (
    ClientGone,
    DeadlinePassed,
    DiskFull,
    PeerConnected,
    PeerDisconnected,
    ReadsRequested,
    Received,
    Submission,
    Submitted,
    WatchCancelled,
    WatchRequested,
)
from paxos.core.ids import Instant, NodeId, Slot, Voter
from paxos.core.limits import DEFAULT_TIMING, Limits
from paxos.core.messages import (
    Accept,
    Accepted,
    CatchUp,
    Decided,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    Nack,
    OpenSession,
    Overloaded,
    PeerMessage,
    Prepare,
    Promise,
    ReadAnswer,
    Redirect,
    Report,
    Results,
    Status,
    Watch,
)
from paxos.core.replica import Replica, Role
from paxos.core.serving.reads.queries import FULL_POLL_WATCHES_MAX
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.replica_helpers import Register, answers, machines, others, put, read, started


def single_node_cluster(roles: frozenset[Role] | None = None) -> SteppedCluster:
    """One voter: every quorum is itself."""
    cluster = SteppedCluster(voters=(1,), machines=machines)
    cluster.run(2.0)
    return cluster


# --- one node by itself ---


def test_single_node_cluster_commits_writes_and_serves_reads() -> None:
    cluster = single_node_cluster()
    session = cluster.open_session(1, 7)
    cluster.submit(1, 7, put(session, 1, b"x"))
    cluster.handle(1, ReadsRequested([(7, read(5)), (7, read(6))]))
    data = [m.data for _, _, m in cluster.replies if isinstance(m, ReadAnswer)]
    assert data == [b"x", b"x"]


def test_single_node_leads_again_as_soon_as_its_disk_has_space() -> None:
    cluster = single_node_cluster()
    for _ in range(2):  # the second time, its own campaign has only just ended
        cluster.handle(1, DiskFull(True))
        assert cluster.leaders() == []
        cluster.handle(1, DiskFull(False))
        cluster.run(0.02)
        assert cluster.leaders() == [1]


def test_restart_applies_the_decided_slots_from_the_log() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.run(0.5)
    cluster.submit(leader, 7, put(session, 2, b"y"))  # its Accept carries the watermark of slot 2
    cluster.run(0.5)
    for node in cluster.identity:
        recovered = replay(cluster.log[node])
        assert [s for s, held in sorted(recovered.held.items()) if held.decided][:2] == [1, 2]
    cluster.stop(leader)
    replica = cluster.start(leader)
    assert replica.executor.applied_through >= 2


# --- durable before visible ---


def test_votes_and_prepares_are_sent_only_after_a_durable_write() -> None:
    """Invariant 7, structurally: over a whole run, no bare Send carries one."""
    cluster, _ = started()
    seen: list[Effect] = []
    for node in cluster.identity:
        replica = cluster.replicas[node]
        for at in (5.0, 6.0, 7.0, 8.0):
            seen += replica.handle(DeadlinePassed(), Instant(at, 0))
        seen += replica.handle(PeerConnected(cluster.identity[1]), Instant(8.0, 0))
    bare = [effect.message for effect in seen if isinstance(effect, Send)]
    assert bare
    assert not [m for m in bare if isinstance(m, (Prepare, Promise, Accepted))]


def test_leader_sends_accept_before_its_own_write_and_votes_after_it() -> None:
    cluster, leader = started()
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, OpenSession(1))
    assert {t.target for t in cluster.messages if isinstance(t.message, Accept)} == set(
        others(cluster, leader)
    )
    silent = others(cluster, leader)[0]
    cluster.settle(lambda t: silent not in (t.source, t.target))
    assert cluster.replicas[leader].learner.decided_through == 0  # one vote of two
    cluster.sync(leader)
    assert cluster.replicas[leader].learner.decided_through == 1


def test_prepare_is_not_resent_until_its_ballot_is_durable() -> None:
    """A slow disk: the repeat of a Prepare waits behind the write that issued its ballot."""
    cluster, leader = started()
    cluster.stop(leader)
    for node in cluster.replicas:
        cluster.pause_sync(node)
    prepared: list[InFlightMessage] = []

    def unless_prepare(transit: InFlightMessage) -> bool:
        if isinstance(transit.message, Prepare):
            prepared.append(transit)
        return not isinstance(transit.message, Prepare)

    cluster.run(3.0, unless_prepare)
    assert any(replica.proposer.issuing for replica in cluster.replicas.values())
    assert prepared == []
    # However long the disk hangs, it is asked for one ballot.
    assert max(len(writes) for writes in cluster.unsynced_writes.values()) == 1
    for node in cluster.replicas:
        cluster.sync(node)
    cluster.run(0.1, unless_prepare)
    assert prepared != []


def test_leader_with_a_hung_disk_steps_down_although_reads_succeed() -> None:
    """Without its own writes no batch forms; barriers that complete must not hide that."""
    cluster, leader = started()
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, OpenSession(1))
    cluster.run(0.1)
    cluster.submit(leader, 7, OpenSession(2))
    for number in range(60):
        cluster.handle(leader, ReadsRequested([(8, read(number))]))
        cluster.run(0.1)
    assert cluster.leaders() != [leader]


def test_partitioned_candidate_abandons_its_campaign() -> None:
    """Otherwise it would depose a newly elected leader once the partition heals."""
    cluster, old = started()
    cluster.stop(old)
    cut: NodeId | None = None
    while cut is None:
        cluster.advance(0.005)
        cluster.settle(lambda t: not isinstance(t.message, Prepare))
        cut = next((t.source for t in cluster.messages), None)
    cluster.messages.clear()
    cluster.start(old)
    cluster.run(5.0, lambda t: cut not in (t.source, t.target))
    assert cluster.replicas[cut].proposer.phase.value == "idle"
    assert len(cluster.leaders()) == 1


# --- the watermark ---


def test_follower_fetches_a_slot_below_the_watermark_that_it_never_accepted() -> None:
    cluster, leader = started()
    deaf = others(cluster, leader)[0]
    cluster.submit(leader, 7, OpenSession(1))
    cluster.settle(lambda t: t.target != deaf)
    cluster.messages.clear()
    heartbeat = Heartbeat(1, cluster.replicas[leader].proposer.ballot, True, 1)
    cluster.handle(deaf, Received(cluster.identity[leader], heartbeat))
    assert cluster.replicas[deaf].learner.decided_through == 0
    asked = [t for t in cluster.messages if isinstance(t.message, CatchUp)]
    assert [(t.source, t.target, t.message) for t in asked] == [(deaf, leader, CatchUp(0))]
    cluster.settle()
    assert cluster.replicas[deaf].learner.decided_through == 1
    assert any(isinstance(record, DecidedRecord) for record in cluster.log[deaf])


def test_followers_learn_a_decision_without_further_writes() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.run(0.06)
    assert {r.learner.decided_through for r in cluster.replicas.values()} == {1}


def test_accept_that_reveals_a_gap_triggers_one_catch_up_request() -> None:
    cluster, leader = started()
    deaf = others(cluster, leader)[0]
    session = cluster.open_session(leader, 7)
    cluster.run(0.2)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle(lambda t: t.target != deaf)
    cluster.messages.clear()
    cluster.submit(leader, 7, put(session, 2, b"y"))
    accepts = [t for t in cluster.messages if t.target == deaf and isinstance(t.message, Accept)]
    assert accepts
    for transit in [*accepts, *accepts]:
        cluster.handle(deaf, Received(cluster.identity[leader], transit.message))
    assert [t.target for t in cluster.messages if isinstance(t.message, CatchUp)] == [leader]


# --- catch-up ---


def test_catch_up_is_retried_only_after_a_timeout_or_disconnect() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)

    def asked() -> list[NodeId]:
        targets = [t.target for t in cluster.messages if isinstance(t.message, CatchUp)]
        cluster.messages.clear()
        return targets

    def hear(source: NodeId) -> None:
        heartbeat = Heartbeat(1, BALLOT_ZERO, False, 9)
        cluster.handle(node, Received(cluster.identity[source], heartbeat))

    cluster.messages.clear()
    hear(other)
    assert asked() == [other]
    for _ in range(PEER_SWITCH_THRESHOLD):
        hear(other)
    assert asked() == []
    hear(leader)  # the next peer that is ahead
    assert asked() == [leader]
    for _ in range(PEER_SWITCH_THRESHOLD):
        hear(leader)
    hear(other)
    assert asked() == [other]
    for _ in range(PEER_SWITCH_THRESHOLD + PEER_RETRY_THRESHOLD - 1):
        hear(other)
    assert asked() == []
    hear(other)  # no other peer is ahead
    assert asked() == [other]
    cluster.handle(node, PeerDisconnected(cluster.identity[leader]))
    hear(other)
    assert asked() == []
    cluster.handle(node, PeerDisconnected(cluster.identity[other]))
    hear(other)
    assert asked() == [other]


def test_catch_up_switches_peers_if_the_source_is_no_longer_ahead() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    ahead = Heartbeat(1, BALLOT_ZERO, False, 9)
    cluster.handle(node, Received(cluster.identity[other], ahead))
    cluster.messages.clear()
    cluster.handle(node, Received(cluster.identity[other], Heartbeat(2, BALLOT_ZERO, False, 0)))
    cluster.handle(node, Received(cluster.identity[leader], ahead))
    assert [t.target for t in cluster.messages if isinstance(t.message, CatchUp)] == [leader]


def test_catch_up_of_an_accepted_slot_is_skipped_while_the_leader_is_alive() -> None:
    cluster, leader = started()
    node, other = others(cluster, leader)
    ballot = cluster.replicas[leader].proposer.ballot
    accept = Received(cluster.identity[leader], Accept(ballot, 1, NOOP, 0))
    cluster.handle(node, accept)
    cluster.messages.clear()
    ahead = Received(cluster.identity[other], Heartbeat(1, BALLOT_ZERO, False, 1))
    cluster.handle(node, ahead)
    assert [t for t in cluster.messages if isinstance(t.message, CatchUp)] == []
    cluster.advance(2.0)  # nothing is heard of the leader any more
    cluster.messages.clear()
    cluster.handle(node, ahead)
    assert [t.target for t in cluster.messages if isinstance(t.message, CatchUp)] == [other]


def test_catch_up_on_a_slow_connection_uses_only_one_peer() -> None:
    cluster = SteppedCluster(voters=(1, 2, 3, 4, 5))
    cluster.run(3.0)
    (leader,) = cluster.leaders()
    node = others(cluster, leader)[0]
    for client in range(10):
        cluster.submit(leader, client, OpenSession(client))
        cluster.settle(lambda t: node not in (t.source, t.target))
    cluster.messages.clear()
    asked: list[NodeId] = []
    busy: set[NodeId] = set()

    def overtaken(transit: InFlightMessage) -> bool:
        return transit.target == node and transit.source in busy

    for _ in range(40):  # 0.4 s; a Decided takes longer, and what follows it waits behind it
        cluster.advance(0.01)
        while cluster.messages:
            asked += [t.target for t in cluster.messages if isinstance(t.message, CatchUp)]
            busy.update(t.source for t in cluster.messages if isinstance(t.message, Decided))
            cluster.drop(overtaken)
            cluster.deliver()
    assert len(asked) == 1


def test_catch_up_serves_only_decided_slots() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, OpenSession(2))
    cluster.messages.clear()
    asker = cluster.identity[others(cluster, leader)[0]]
    for after, expected in ((0, 1), (1, 0), (2**60, 0)):
        cluster.handle(leader, Received(asker, CatchUp(after)))
        sent = [t.message for t in cluster.messages if isinstance(t.message, Decided)]
        assert [len(message.values) for message in sent] == ([expected] if expected else [])
        cluster.messages.clear()


def test_catch_up_requests_further_batches_until_complete() -> None:
    cluster, leader = started(limits=Limits(promise_bytes_max=40))
    away = others(cluster, leader)[0]
    cluster.stop(away)
    for number in range(1, 8):
        cluster.submit(leader, 7, OpenSession(number))
        cluster.settle()
    cluster.start(away)
    cluster.run(0.5)
    assert cluster.replicas[away].learner.decided_through == 7
    assert cluster.replicas[away].digest() == cluster.replicas[leader].digest()


def test_duplicate_decisions_are_not_applied_or_logged_again() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.run(0.2)
    node, other = others(cluster, leader)
    written = len(cluster.log[node])
    known = cluster.replicas[leader].acceptor.entry_at(1)
    assert known is not None
    answer = Decided(1, (known.value, NOOP), 2)
    cluster.handle(node, Received(cluster.identity[other], answer))
    assert cluster.replicas[node].executor.applied_through == 2
    assert cluster.log[node][written:] == [DecidedRecord(2, NOOP)]


def test_decisions_reported_in_a_promise_are_learned_and_logged() -> None:
    """A node far behind that wins phase 1 learns from the promises what is decided."""
    cluster = SteppedCluster(machines=machines)
    replica = cluster.replicas[1]
    cluster.advance(0.0)
    now = Instant(5.0, 0)
    heartbeats = [e for e in replica.handle(DeadlinePassed(), now) if isinstance(e, Send)]
    assert isinstance(heartbeats[0].message, Heartbeat)
    answer = HeartbeatAnswer(heartbeats[0].message.number, BALLOT_ZERO, BALLOT_ZERO, True, 0, 0)
    (campaign,) = replica.handle(Received(cluster.identity[2], answer), now)
    assert isinstance(campaign, Persist)
    for send in campaign.then:
        if send.to == 1:
            (own,) = replica.handle(Received(cluster.identity[1], send.message), now)
            assert isinstance(own, Persist)
            replica.handle(Received(cluster.identity[1], own.then[0].message), now)
    ballot = replica.proposer.ballot
    reports = (Report(1, None, NOOP), Report(3, None, Value(1, b"")))
    promise = Promise(ballot, 0, None, 1, 0, 0, reports)
    effects = replica.handle(Received(cluster.identity[2], promise), now)
    recorded = [r for e in effects if isinstance(e, Persist) for r in e.records]
    assert DecidedRecord(1, NOOP) in recorded
    assert DecidedRecord(3, Value(1, b"")) in recorded
    proposed = {
        e.message.slot: e.message.value
        for e in effects
        if isinstance(e, Send) and isinstance(e.message, Accept)
    }
    assert proposed == {2: NOOP}


# --- losing leadership ---


def test_leader_that_sees_a_newer_leader_steps_down_and_redirects_clients() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    other = others(cluster, leader)[0]
    cluster.handle(leader, ReadsRequested([(8, read(1))]))
    above = Heartbeat(1, Ballot(50, other), True, 0)
    cluster.handle(leader, Received(cluster.identity[other], above))
    assert not cluster.replicas[leader].proposer.leading
    redirects = [(client, message) for _, client, message in answers(cluster, Redirect)]
    assert redirects == [(7, Redirect(other)), (8, Redirect(other))]


def test_leader_steps_down_if_another_value_is_decided_in_its_slot() -> None:
    cluster, leader = started()
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, OpenSession(1))
    other = cluster.identity[others(cluster, leader)[0]]
    cluster.handle(leader, Received(other, Decided(1, (Value(9, b""),), 1)))
    replica = cluster.replicas[leader]
    assert not replica.proposer.leading
    assert replica.learner.decided_through == 1


def test_leader_without_progress_steps_down() -> None:
    """Reached but never accepted: votes are lost while heartbeats are answered."""
    cluster, leader = started()
    cluster.submit(leader, 7, OpenSession(1))
    stopped = False
    for _ in range(300):
        cluster.run(0.01, lambda t: not isinstance(t.message, Accepted))
        stopped = stopped or not cluster.replicas[leader].proposer.leading
    assert stopped


def test_nack_of_an_old_ballot_only_updates_the_highest_known_ballot() -> None:
    cluster, leader = started()
    other = cluster.identity[others(cluster, leader)[0]]
    nack = Nack(Ballot(0, leader), Ballot(70, 9), BALLOT_ZERO, 0)
    cluster.handle(leader, Received(other, nack))
    replica = cluster.replicas[leader]
    assert replica.proposer.leading
    assert replica.elector.highest_promised == Ballot(70, 9)


def test_node_sends_no_nack_to_itself_for_a_preempted_request() -> None:
    """The retry was queued behind a peer's Prepare, so its ballot has already ended."""
    cluster, leader = started()
    ballot = cluster.replicas[leader].proposer.ballot
    other = cluster.identity[others(cluster, leader)[0]]
    cluster.handle(leader, Received(other, Prepare(Ballot(50, other.node), 0)))
    cluster.messages.clear()
    late = Accept(ballot, 1, NOOP, 0)
    for message in (Prepare(ballot, 0), late):
        assert cluster.step_replica(leader, Received(cluster.identity[leader], message)) == []
    refused = cluster.step_replica(other.node, Received(cluster.identity[leader], late))
    assert [type(each) for each in refused] == [Persist]  # the peer has made no higher promise


def test_nack_of_the_current_ballot_ends_leadership() -> None:
    cluster, leader = started()
    other = cluster.identity[others(cluster, leader)[0]]
    ballot = cluster.replicas[leader].proposer.ballot
    nack = Nack(ballot, Ballot(70, other.node), BALLOT_ZERO, 0)
    cluster.handle(leader, Received(other, nack))
    assert not cluster.replicas[leader].proposer.leading


# --- what a peer may send ---


def test_invalid_peer_messages_are_dropped_and_counted() -> None:
    cluster, leader = started()
    replica, other = cluster.replicas[leader], cluster.identity[others(cluster, leader)[0]]
    ballot = Ballot(80, other.node)
    before = replica.acceptor.promised
    nonsense: list[tuple[PeerMessage, str]] = [
        (Prepare(Ballot(80, 9), 0), "a ballot of another node"),
        (Accept(Ballot(80, 9), 1, NOOP, 0), "a ballot of another node"),
        (Accept(ballot, 2**60, NOOP, 0), "beyond the window"),
        (Redirect(1), "not a message between replicas"),  # type: ignore[list-item]
    ]
    for message, reason in nonsense:
        count = replica.status(cluster.now).dropped.get(reason, 0)
        cluster.handle(leader, Received(other, message))
        assert replica.status(cluster.now).dropped[reason] == count + 1
    assert replica.acceptor.promised == before


def test_conflicting_accept_is_dropped_and_counted() -> None:
    cluster, leader = started()
    ballot = cluster.replicas[leader].proposer.ballot
    follower = others(cluster, leader)[0]
    for value in (NOOP, Value(1, b"")):
        accept = Accept(ballot, 1, value, 0)
        cluster.handle(follower, Received(cluster.identity[leader], accept))
    dropped = cluster.replicas[follower].status(cluster.now).dropped
    assert dropped == {"contradicts what is known": 1}


# --- submissions ---


def test_submission_to_a_follower_is_redirected_to_the_leader_once_per_client() -> None:
    cluster, leader = started()
    follower = others(cluster, leader)[0]
    submission = Submission(7, 1, 1, wrap_submission(b""))
    cluster.handle(follower, Submitted([submission, submission]))
    assert cluster.replies == [(follower, 7, Redirect(leader))]


def test_oversized_submission_is_rejected_with_the_limit() -> None:
    cluster, leader = started(limits=Limits(submission_bytes_max=10))
    cluster.handle(leader, Submitted([Submission(7, 1, 3, wrap_submission(b"x" * 9))]))
    ((_, _, answer),) = answers(cluster, Overloaded)
    assert isinstance(answer, Overloaded)
    assert (answer.session, answer.first, answer.retry_after_ms) == (1, 3, 0)
    assert "10 bytes" in answer.reason


def test_submission_to_a_full_queue_is_rejected_with_a_retry_delay() -> None:
    cluster, leader = started(limits=Limits(pending_bytes_max=10), alpha=1)
    cluster.pause_sync(leader)
    for first in range(1, 4):
        cluster.handle(leader, Submitted([Submission(7, 1, first, wrap_submission(b"x" * 7))]))
    refused = [m for _, _, m in answers(cluster, Overloaded) if isinstance(m, Overloaded)]
    assert [(m.first, m.retry_after_ms > 0) for m in refused] == [(3, True)]


def test_results_go_to_the_latest_connection_of_the_session() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.submit(leader, 8, put(session, 1, b"x"))
    cluster.settle()
    results = answers(cluster, Results)
    assert {client for _, client, _ in results} == {8}
    assert len({m.results for _, _, m in results if isinstance(m, Results)}) == 1


def test_results_for_a_disconnected_client_are_not_sent() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.handle(leader, ClientGone(7))
    cluster.settle()
    assert answers(cluster, Results) == []
    cluster.submit(leader, 9, OpenSession(5))
    cluster.handle(leader, ClientGone(9))
    before = len(cluster.replies)
    cluster.settle()
    assert len(cluster.replies) == before


def test_queued_submission_of_a_disconnected_client_is_not_proposed() -> None:
    """The client retries on its next connection."""
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, put(session, 1, b"proposed"))
    cluster.submit(leader, 7, put(session, 2, b"waiting"))
    cluster.submit(leader, 8, OpenSession(5))
    before = cluster.replicas[leader].status(cluster.now).pending_bytes
    for client in (7, 8):
        cluster.handle(leader, ClientGone(client))
    assert before > cluster.replicas[leader].status(cluster.now).pending_bytes == 0
    cluster.sync(leader)
    cluster.settle()
    status = cluster.replicas[leader].status(cluster.now)
    assert (status.applied_through, status.sessions) == (2, 1)
    cluster.replies.clear()
    cluster.submit(leader, 9, put(session, 1, b"proposed"))
    cluster.submit(leader, 9, put(session, 2, b"waiting"))
    cluster.settle()
    results = [r for _, _, m in cluster.replies if isinstance(m, Results) for r in m.results]
    assert results == [(1, Status.DONE, 2, b"1"), (2, Status.DONE, 4, b"2")]


def test_node_without_the_acceptor_role_does_not_vote() -> None:
    cluster = SteppedCluster(others={4: frozenset({Role.EXECUTOR})}, machines=machines)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    cluster.messages.clear()
    ballot = cluster.replicas[leader].proposer.ballot
    for request in (Prepare(ballot, 0), Accept(ballot, 1, NOOP, 0)):
        cluster.handle(4, Received(cluster.identity[leader], request))
    assert cluster.messages == []
    assert cluster.replicas[4].status(cluster.now).dropped == {"not an acceptor": 2}


# --- reads and watches ---


def test_linearizable_read_is_served_after_a_quorum_confirms_and_writes_nothing() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    cluster.replies.clear()
    written = len(cluster.log[leader])
    cluster.handle(leader, ReadsRequested([(7, read(1)), (8, read(2))]))
    assert cluster.replies == []
    cluster.handle(leader, ReadsRequested([(7, read(3))]))
    cluster.settle()
    assert cluster.replies == [
        (leader, client, ReadAnswer(number, Status.DONE, 2, b"x"))
        for client, number in ((7, 1), (8, 2), (7, 3))
    ]
    assert len(cluster.log[leader]) == written


def heartbeat_targets(cluster: SteppedCluster, leader: NodeId) -> list[NodeId]:
    """Return the recipients of the leader's in-flight heartbeats."""
    heartbeats = [t for t in cluster.messages if isinstance(t.message, Heartbeat)]
    return [t.target for t in heartbeats if t.source == leader]


def test_linearizable_read_contacts_only_a_minimal_quorum() -> None:
    cluster, leader = started()
    cluster.messages.clear()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    assert len(heartbeat_targets(cluster, leader)) == 1
    cluster.settle()
    assert len(answers(cluster, ReadAnswer)) == 1


def test_read_falls_back_to_the_next_heartbeat_if_its_voter_is_unresponsive() -> None:
    cluster, leader = started()
    cluster.messages.clear()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    (silent,) = heartbeat_targets(cluster, leader)
    cluster.run(
        2 * DEFAULT_TIMING.heartbeat_interval_s, lambda t: silent not in (t.source, t.target)
    )
    assert len(answers(cluster, ReadAnswer)) == 1
    cluster.messages.clear()
    cluster.handle(leader, ReadsRequested([(7, read(2))]))
    (prompt,) = heartbeat_targets(cluster, leader)
    assert prompt != silent


def test_read_contacts_all_voters_if_too_few_responded_recently() -> None:
    cluster, leader = started()
    cluster.messages.clear()
    late = cluster.now.monotonic + DEFAULT_TIMING.election_timeout_s + 0.1
    cluster.now = Instant(late, cluster.now.wall)
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    assert sorted(heartbeat_targets(cluster, leader)) == others(cluster, leader)
    cluster.settle()
    assert len(answers(cluster, ReadAnswer)) == 1


def test_pending_read_contacts_all_voters_when_a_connection_breaks() -> None:
    cluster, leader = started()
    cluster.messages.clear()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    (gone,) = heartbeat_targets(cluster, leader)
    cluster.messages.clear()
    cluster.handle(leader, PeerDisconnected(cluster.identity[gone]))
    assert sorted(heartbeat_targets(cluster, leader)) == others(cluster, leader)
    cluster.settle(lambda t: gone not in (t.source, t.target))
    assert len(answers(cluster, ReadAnswer)) == 1


def test_read_after_a_peer_disconnect_contacts_another_voter() -> None:
    cluster, leader = started()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    (gone,) = heartbeat_targets(cluster, leader)
    cluster.settle()
    cluster.handle(leader, PeerDisconnected(cluster.identity[gone]))
    cluster.handle(leader, ReadsRequested([(7, read(2))]))
    assert heartbeat_targets(cluster, leader) == [
        node for node in others(cluster, leader) if node != gone
    ]
    cluster.settle(lambda t: gone not in (t.source, t.target))
    assert len(answers(cluster, ReadAnswer)) == 2


def test_read_barrier_heartbeat_carries_the_results_digest() -> None:
    """A heartbeat without a digest still counts as a comparison and ends bisection too early."""
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    (question,) = [t.message for t in cluster.messages if isinstance(t.message, Heartbeat)]
    applied = cluster.replicas[leader].status(cluster.now).applied_through
    assert question.results.slot == applied > 0


def decided(cluster: SteppedCluster) -> dict[NodeId, Slot]:
    """Return through which slot each node knows what is decided."""
    return {
        node: replica.status(cluster.now).decided_through
        for node, replica in cluster.replicas.items()
    }


def test_read_barrier_does_not_delay_the_commit_notice_to_other_followers() -> None:
    """Followers outside the read quorum still learn of the decision on time."""
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    while sorted(heartbeat_targets(cluster, leader)) != others(cluster, leader):
        cluster.settle()
        cluster.advance(0.005)
    cluster.settle()  # the next heartbeat is an interval away
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    cluster.handle(leader, ReadsRequested([(8, read(1))]))
    cluster.settle()
    known = decided(cluster)
    assert min(known.values()) < known[leader]
    cluster.run(2 * DEFAULT_TIMING.notice_interval_s)
    assert set(decided(cluster).values()) == {known[leader]}


def test_client_with_a_pending_read_counts_as_waiting() -> None:
    cluster, leader = started()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    replica = cluster.replicas[leader]
    assert (replica.is_waiting(7), replica.is_waiting(8)) == (True, False)
    cluster.settle()
    assert not replica.is_waiting(7)


def test_partitioned_leader_never_serves_a_linearizable_read() -> None:
    """What it holds may be old, and it cannot know."""
    cluster, leader = started()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    cluster.run(3.0, lambda t: leader not in (t.source, t.target))
    assert answers(cluster, ReadAnswer) == []
    assert [(client, type(m)) for _, client, m in cluster.replies] == [(7, Redirect)]


def test_heartbeat_response_from_before_a_restart_does_not_confirm_a_read() -> None:
    """It was sent before the read arrived, and its number may exceed any of this incarnation.

    This happens when a frame is replayed after a restart.
    """
    cluster, leader = started()
    cluster.handle(leader, ReadsRequested([(7, read(1))]))
    ballot = cluster.replicas[leader].proposer.ballot
    for number in (1, 2**50):
        stale = HeartbeatAnswer(number, ballot, ballot, True, 0, 0)
        for other in others(cluster, leader):
            cluster.handle(leader, Received(cluster.identity[other], stale))
    assert answers(cluster, ReadAnswer) == []
    cluster.settle()
    assert len(answers(cluster, ReadAnswer)) == 1


def test_leader_that_has_promised_a_higher_ballot_confirms_no_read() -> None:
    """Otherwise it would form a quorum with the voter that has missed the election."""
    cluster, old = started()
    candidate, _ = others(cluster, old)
    higher = cluster.replicas[old].proposer.ballot.next_for(candidate)
    cluster.handle(old, Received(cluster.identity[candidate], Prepare(higher, 0)))
    cluster.handle(old, ReadsRequested([(7, read(1))]))
    cluster.run(DEFAULT_TIMING.heartbeat_interval_s, lambda t: t.target != candidate)
    assert answers(cluster, ReadAnswer) == []
    assert answers(cluster, Redirect)


def test_read_after_an_election_waits_for_recovered_slots() -> None:
    """Chosen under the old leader, not yet decided under the new one."""
    cluster, old = started()
    session = cluster.open_session(old, 7)
    cluster.submit(old, 7, put(session, 1, b"x"))
    cluster.settle(lambda t: not isinstance(t.message, Accepted))
    cluster.stop(old)
    cluster.messages.clear()
    for _ in range(400):
        cluster.run(0.01, lambda t: not isinstance(t.message, Accepted))
        if cluster.leaders():
            break
    (new,) = cluster.leaders()
    cluster.handle(new, ReadsRequested([(7, read(1))]))
    cluster.settle(lambda t: not isinstance(t.message, Accepted))
    assert answers(cluster, ReadAnswer) == []
    cluster.run(1.0)
    ((_, _, answer),) = answers(cluster, ReadAnswer)
    assert isinstance(answer, ReadAnswer)
    assert answer.data == b"x"


def test_local_read_is_served_at_once_and_a_session_read_waits_for_its_slot() -> None:
    cluster, leader = started()
    follower = others(cluster, leader)[0]
    cluster.handle(
        follower,
        ReadsRequested([(7, read(1, Level.LOCAL, 9)), (7, read(2, Level.SESSION, 1))]),
    )
    cluster.handle(follower, ReadsRequested([(7, read(3, Level.SESSION, 0))]))
    done = [ReadAnswer(number, Status.DONE, 0, b"") for number in (1, 3)]
    assert [m for _, _, m in cluster.replies] == done
    cluster.open_session(leader, 8)
    cluster.run(0.2)
    numbers = [m.number for _, _, m in cluster.replies if isinstance(m, ReadAnswer)]
    assert numbers == [1, 3, 2]


def test_reads_over_the_limit_are_rejected() -> None:
    cluster, leader = started(limits=Limits(reads_max=1))
    cluster.handle(leader, ReadsRequested([(7, read(1)), (7, read(2)), (8, read(3))]))
    ((_, client, answer),) = cluster.replies
    assert isinstance(answer, ReadAnswer)
    assert (client, answer.number, answer.status) == (7, 2, Status.REFUSED)
    cluster.handle(leader, ClientGone(7))
    cluster.settle()
    assert [client for _, client, _ in cluster.replies[1:]] == [8]


def test_node_without_state_machines_sends_reads_and_watches_to_the_leader() -> None:
    cluster = SteppedCluster(voters=(1, 2, 3), voter_roles=frozenset({Role.ACCEPTOR}))
    cluster.handle(1, ReadsRequested([(7, read(1, Level.LOCAL))]))
    cluster.handle(1, WatchRequested(7, Watch(2, "r", b"1", 0)))
    assert [type(m) for _, _, m in cluster.replies] == [Redirect, Redirect]


def test_leader_without_state_machines_refuses_reads_and_watches() -> None:
    voter_roles = frozenset({Role.ACCEPTOR, Role.PROPOSER})
    cluster = SteppedCluster(voters=(1,), voter_roles=voter_roles)
    cluster.run(2.0)
    cluster.handle(1, ReadsRequested([(7, read(1))]))
    cluster.handle(1, WatchRequested(7, Watch(2, "r", b"1", 0)))
    assert [m.status for _, _, m in cluster.replies if isinstance(m, ReadAnswer)] == [
        Status.REFUSED,
        Status.REFUSED,
    ]
    cluster.submit(1, 7, OpenSession(1))
    assert cluster.replicas[1].learner.decided_through == 1
    assert cluster.replicas[1].executor.applied_through == 0


def test_every_replica_serves_watches_after_a_matching_write() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.run(0.2)
    cluster.replies.clear()
    for node in cluster.identity:
        cluster.handle(node, WatchRequested(20 + node, Watch(1, "r", b"1", 0)))
        cluster.handle(node, WatchRequested(20 + node, Watch(2, "r", b"1", 99)))
        cluster.handle(node, WatchRequested(30 + node, Watch(3, "r", b"1", 0)))
        cluster.handle(node, WatchCancelled(30 + node, 3))
    assert cluster.replies == []
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.run(0.2)
    assert sorted((node, client, m) for node, client, m in answers(cluster, ReadAnswer)) == [
        (node, 20 + node, ReadAnswer(1, Status.DONE, 2, b"x")) for node in sorted(cluster.identity)
    ]


def test_watches_are_polled_only_when_their_state_machine_reports_a_change() -> None:
    class Knowing(Register):
        asked = 0

        def watch(self, query: bytes) -> bytes | None:
            self.asked += 1
            return super().watch(query)

        def stirs(self) -> bool:
            return self.count >= 3

    register = Knowing()
    cluster = SteppedCluster(voters=(1,), machines=lambda: {"r": register})
    cluster.run(2.0)
    session = cluster.open_session(1, 7)
    cluster.handle(1, WatchRequested(8, Watch(1, "r", b"3", 0)))
    for request in (1, 2):
        cluster.submit(1, 7, put(session, request, b"x"))
    assert (register.asked, answers(cluster, ReadAnswer)) == (1, [])
    cluster.submit(1, 7, put(session, 3, b"y"))
    assert answers(cluster, ReadAnswer) == [(1, 8, ReadAnswer(1, Status.DONE, 4, b"y"))]


def test_change_in_one_state_machine_does_not_poll_the_watches_of_another() -> None:
    class Quiet(Register):
        asked = 0

        def watch(self, query: bytes) -> bytes | None:
            self.asked += 1
            return super().watch(query)

        def stirs(self) -> bool:
            return False

    quiet = Quiet()
    cluster = SteppedCluster(voters=(1,), machines=lambda: {"q": quiet, "r": Register()})
    cluster.run(2.0)
    session = cluster.open_session(1, 7)
    for machine, client in (("q", 8), ("r", 9)):
        cluster.handle(1, WatchRequested(client, Watch(1, machine, b"1", 0)))
    cluster.submit(1, 7, put(session, 1, b"x"))
    assert quiet.asked == 1
    assert answers(cluster, ReadAnswer) == [(1, 9, ReadAnswer(1, Status.DONE, 2, b"x"))]


def test_write_cost_is_independent_of_the_number_of_idle_watches() -> None:
    class Quiet(Register):
        def stirs(self) -> bool:
            return False

    def calls(watches: int) -> int:
        cluster = SteppedCluster(voters=(1,), machines=lambda: {"r": Quiet()})
        cluster.run(2.0)
        session = cluster.open_session(1, 7)
        for number in range(watches):
            cluster.handle(1, WatchRequested(8, Watch(number, "r", b"9", 0)))
        cluster.submit(1, 7, put(session, 1, b"x"))
        with CallCounter() as counter:
            cluster.submit(1, 7, put(session, 2, b"x"))
        return counter.calls

    assert calls(500) == calls(1)


@pytest.mark.parametrize("named", [[b"1", b"gone"], None])
def test_only_watches_on_changed_queries_are_polled(named: Any) -> None:
    polled: list[bytes] = []

    class Indexed(Register):
        def watch(self, query: bytes) -> bytes | None:
            polled.append(query)
            return super().watch(query)

        def stirs(self) -> bool:
            raise AssertionError("it would forget which queries were stirred")

        def stirred_queries(self) -> Any:
            return named

    cluster = SteppedCluster(voters=(1,), machines=lambda: {"r": Indexed(), "other": Register()})
    cluster.run(2.0)
    session = cluster.open_session(1, 7)
    queries = [b"1", *(b"%d" % number for number in range(1, FULL_POLL_WATCHES_MAX + 1))]
    for number, query in enumerate(queries):
        cluster.handle(1, WatchRequested(8, Watch(number, "r", query, 0)))
    cluster.handle(1, WatchRequested(9, Watch(0, "other", b"1", 0)))
    polled.clear()
    cluster.submit(1, 7, put(session, 1, b"x"))
    assert polled == (queries if named is None else [b"1", b"1"])
    assert [answer.number for _, _, answer in answers(cluster, ReadAnswer)] == [0, 1]


def test_watches_over_the_limit_are_rejected() -> None:
    cluster, leader = started(limits=Limits(watches_max=1))
    for number in (1, 2):
        cluster.handle(leader, WatchRequested(7, Watch(number, "r", b"1", 0)))
    ((_, _, answer),) = cluster.replies
    assert isinstance(answer, ReadAnswer)
    assert (answer.number, answer.status) == (2, Status.REFUSED)


# --- the disk is full ---


def test_node_with_a_full_disk_stops_writing_serves_reads_and_later_recovers() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.run(0.2)
    cluster.handle(leader, DiskFull(True))
    full = cluster.replicas[leader]
    assert not full.proposer.leading
    assert full.status(cluster.now).disk_full
    written = len(cluster.log[leader])
    cluster.run(3.0)
    (new,) = cluster.leaders()
    assert new != leader
    cluster.submit(new, 8, OpenSession(9))
    cluster.run(0.5)
    assert cluster.replicas[new].learner.decided_through >= 2
    assert len(cluster.log[leader]) == written
    cluster.replies.clear()
    cluster.handle(leader, ReadsRequested([(7, read(1, Level.LOCAL))]))
    assert len(answers(cluster, ReadAnswer)) == 1
    decided = Decided(2, (NOOP,), 2)
    cluster.handle(leader, Received(cluster.identity[new], decided))
    assert full.learner.decided_through == 1
    assert full.next_deadline() > cluster.now.monotonic
    cluster.handle(leader, DiskFull(False))
    cluster.run(1.0)
    assert full.learner.decided_through == cluster.replicas[new].learner.decided_through


def test_watermark_above_a_gap_is_not_logged_on_a_full_disk() -> None:
    """Slots that a watermark covers above a gap must not be logged."""
    cluster, leader = started()
    follower = others(cluster, leader)[0]
    ballot = cluster.replicas[leader].proposer.ballot
    accept = Received(cluster.identity[leader], Accept(ballot, 2, NOOP, 0))
    cluster.handle(follower, accept)
    cluster.handle(follower, DiskFull(True))
    written = len(cluster.log[follower])
    heartbeat = Heartbeat(1, ballot, True, 2)
    cluster.handle(follower, Received(cluster.identity[leader], heartbeat))
    assert len(cluster.log[follower]) == written


def test_full_disk_stops_a_campaign_until_space_is_freed() -> None:
    cluster, old = started()
    cluster.stop(old)
    while not any(r.proposer.phase is Phase.PREPARING for r in cluster.replicas.values()):
        cluster.advance(0.005)
        cluster.settle(lambda t: not isinstance(t.message, Prepare))
        cluster.messages.clear()
    (node,) = (n for n, r in cluster.replicas.items() if r.proposer.phase is Phase.PREPARING)
    cluster.handle(node, DiskFull(True))
    assert cluster.replicas[node].proposer.phase is Phase.IDLE
    cluster.run(5.0)
    assert cluster.leaders() == []  # of the two that are left, one cannot vote
    cluster.handle(node, DiskFull(False))
    cluster.run(5.0)
    assert len(cluster.leaders()) == 1


def test_full_disk_on_a_follower_does_not_affect_the_leader() -> None:
    cluster, leader = started()
    follower = others(cluster, leader)[0]
    cluster.handle(follower, DiskFull(True))
    cluster.run(3.0)
    assert cluster.leaders() == [leader]
    cluster.open_session(leader, 7)


# --- time and status ---


def test_handling_a_deadline_always_advances_it() -> None:
    """A deadline in the past that handling it does not move would spin for ever."""
    cluster, leader = started()
    for node, replica in cluster.replicas.items():
        now = cluster.now
        for _ in range(400):
            now = Instant(max(replica.next_deadline(), now.monotonic), 0)
            replica.handle(DeadlinePassed(), now)
            assert replica.next_deadline() > now.monotonic, node
    assert leader


def test_partitioned_leader_steps_down_despite_continuous_reads() -> None:
    """Barrier rounds also send heartbeats, but must not delay the leader's quorum check."""
    cluster, leader = started()
    for number in range(200):
        cluster.handle(leader, ReadsRequested([(7, read(number))]))
        cluster.run(0.02, lambda t: leader not in (t.source, t.target))
        if not cluster.replicas[leader].proposer.leading:
            return
    pytest.fail("the leader never gave way")


def test_status_reports_role_leader_and_watermarks() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.run(0.2)
    ballot = cluster.replicas[leader].proposer.ballot
    for node, replica in cluster.replicas.items():
        status = replica.status(cluster.now)
        assert status.role == ("leader" if node == leader else "follower")
        assert (status.ballot, status.leader) == (ballot, leader)
        assert (status.decided_through, status.applied_through) == (1, 1)
        assert (status.sessions, status.pending_bytes, status.node) == (1, 0, node)


def test_old_watermark_is_logged_before_that_of_the_new_leader() -> None:
    """What was decided at ballot b1 is durable before a watermark of b2 passes it."""
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.run(0.3)
    cluster.stop(leader)
    cluster.run(3.0)
    (new,) = cluster.leaders()
    cluster.submit(new, 8, put(session, 2, b"y"))
    cluster.run(0.3)
    for node in cluster.replicas:
        rounds = [r.ballot.round for r in cluster.log[node] if isinstance(r, WatermarkRecord)]
        assert rounds == sorted(rounds)
        recovered = replay(cluster.log[node])
        assert recovered.held[2].decided


def test_logged_watermark_never_exceeds_the_one_that_the_leader_sent() -> None:
    """Otherwise it would mark an accepted value as decided if corruption hid the real decision."""
    cluster = SteppedCluster()
    ballot, lost, chosen = Ballot(1, 2), Value(2, b""), Value(3, b"")
    two, three = cluster.identity[2], cluster.identity[3]
    cluster.handle(1, Received(two, Accept(ballot, 1, Value(1, b""), 0)))
    cluster.handle(1, Received(two, Accept(ballot, 2, lost, 0)))
    cluster.handle(1, Received(three, Decided(2, (chosen,), 2)))
    cluster.handle(1, Received(two, Heartbeat(1, ballot, True, 1)))
    assert cluster.replicas[1].learner.decided_through == 2
    cluster.handle(1, Received(two, Accept(ballot, 3, NOOP, 1)))
    assert WatermarkRecord(ballot, 1) in cluster.log[1]
    damaged = [record for record in cluster.log[1] if not isinstance(record, DecidedRecord)]
    state = replay(damaged, unknown=((2, 2),))
    assert state.held[1].decided
    assert not state.held[2].decided
    assert state.unknown == ((2, 2),)


def test_submission_without_a_leader_produces_only_a_redirect_reply() -> None:
    replica = Replica(
        Voter(1, 101),
        Configurations(Configuration(1, Quorums.majority([Voter(1, 101)])), 16),
        replay([]),
        {},
        random.Random(1),
        unpack_batch,
        Instant(0.0, 0),
    )
    effects = replica.handle(
        Submitted([Submission(3, 1, 1, wrap_submission(b""))]), Instant(0.0, 0)
    )
    assert effects == [Reply(3, Redirect(0))]


def test_status_reports_the_pending_slot_and_the_missing_voters() -> None:
    cluster = SteppedCluster(machines=machines)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    session = cluster.open_session(leader, 7)
    assert cluster.replicas[leader].status(cluster.now).waiting is None
    gone, silent = others(cluster, leader)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.drop(lambda transit: transit.source != leader)
    cluster.sync(leader)
    cluster.advance(0.2)
    waiting = cluster.replicas[leader].status(cluster.now).waiting
    assert waiting is not None
    assert waiting.slot == cluster.replicas[leader].learner.decided_through + 1
    assert waiting.for_s == pytest.approx(0.2)
    assert waiting.voted == (leader,)
    assert set(waiting.silent) == {gone, silent}
    assert all(0.2 <= seconds < 1 for seconds in waiting.silent.values())
    assert cluster.replicas[gone].status(cluster.now).waiting is None
    assert (
        cluster.replicas[leader].elector.seconds_since_response(Voter(99, 1), cluster.now) is None
    )
