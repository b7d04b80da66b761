"""Reads whose barrier names a slot that a failover or full disks keep from being decided."""

from __future__ import annotations

import pytest

from paxos.core.consensus.acceptor import Acceptor
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, replay
from paxos.core.consensus.value import NOOP
from paxos.core.events import DiskFull, ReadsRequested
from paxos.core.messages import (
    Accept,
    Accepted,
    BarrierAnswer,
    BarrierRequest,
    FreshRead,
    HeartbeatAnswer,
    Level,
    ReadAnswer,
    Redirect,
    Status,
    TransferLeader,
)
from tests.core.consensus.distant_cluster import READER, SUBSCRIBER, Cluster
from tests.core.replica_helpers import read

KINDS = {
    "leader read": read(1),
    "follower read": FreshRead(1, Level.LINEARIZABLE, "r", b"", 0, 0),
    "max_age": FreshRead(1, Level.LINEARIZABLE, "r", b"", 0, 1000),
}
each_kind = pytest.mark.parametrize("request_", KINDS.values(), ids=KINDS)


def start_read(cluster, node, request):
    cluster.handle(node, ReadsRequested([(READER, request)]))


def responses(cluster):
    return [(m.status, m.data) for _, _, m in cluster.replies if isinstance(m, ReadAnswer)]


def fill(cluster, *nodes, full=True):
    for node in nodes or cluster.replicas:
        cluster.handle(node, DiskFull(full))


def write_that_only_the_leader_accepts(cluster):
    cluster.write()
    cluster.messages.clear()


def is_no_proposal_or_vote(transit):
    return not isinstance(transit.message, Accept | Accepted)


def assert_refused_for_full_disks(cluster, names="n1, n2, n3"):
    slot = cluster.decided(cluster.leader) + 1
    text = (
        f"n{cluster.leader} cannot decide slot {slot}, which a follower may have acknowledged:"
        f" the disk is full on {names}; free some space there"
    )
    assert responses(cluster) == [(Status.REFUSED, text.encode())]
    assert not cluster.replicas[cluster.leader].is_waiting(READER)


# --- full disks ---


@each_kind
@pytest.mark.parametrize("voters", [3, 5])
@pytest.mark.parametrize("is_leader_full", [True, False])
@pytest.mark.parametrize("arrives_first", [True, False])
def test_read_skips_a_slot_that_no_quorum_has_accepted(
    request_, voters, is_leader_full, arrives_first
):
    cluster = Cluster(range(1, voters + 1))
    write_that_only_the_leader_accepts(cluster)
    if arrives_first:
        start_read(cluster, cluster.leader, request_)
        cluster.settle()
    fill(cluster, cluster.follower, *cluster.others[-(voters // 2) :])
    fill(cluster, cluster.leader, full=is_leader_full)
    cluster.run_with_delay(0.25)
    if not arrives_first:
        start_read(cluster, cluster.leader, request_)
        cluster.settle()
    assert responses(cluster) == [(Status.DONE, b"")]


@each_kind
def test_read_reflects_a_write_that_only_a_follower_had_acknowledged_before_the_disks_filled(
    request_,
):
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    fill(cluster)
    log = list(cluster.log[cluster.leader])
    start_read(cluster, cluster.leader, request_)
    cluster.settle(is_no_proposal_or_vote)
    assert responses(cluster) == []
    cluster.run_with_delay(0.12)
    assert responses(cluster) == [(Status.DONE, b"new")]
    assert cluster.log[cluster.leader] == log


def test_read_reflects_the_chosen_slot_and_skips_the_next():
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    votes = list(cluster.messages)
    cluster.write(b"lost")
    cluster.messages[:] = votes
    fill(cluster)
    start_read(cluster, cluster.leader, read(1))
    cluster.run_with_delay(0.15)
    assert responses(cluster) == [(Status.DONE, b"new")]


def test_full_leader_does_not_learn_a_slot_above_a_gap_because_that_needs_a_record():
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    cluster.write(b"second")
    cluster.settle(lambda transit: transit.target != cluster.leader)
    fill(cluster)
    cluster.settle()
    assert not cluster.replicas[cluster.leader].learner.ahead


@each_kind
def test_read_is_refused_if_the_votes_for_an_acknowledged_write_are_lost(request_):
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    cluster.messages.clear()
    fill(cluster)
    start_read(cluster, cluster.leader, request_)
    cluster.run_with_delay(1.0)
    assert_refused_for_full_disks(cluster)
    fill(cluster, full=False)
    cluster.run_with_delay(3.0)
    start_read(cluster, cluster.leaders()[0], request_)
    cluster.settle()
    assert responses(cluster)[1:] == [(Status.DONE, b"new")]


def test_follower_read_that_already_waits_at_the_leader_is_refused_too():
    cluster = Cluster()
    cluster.write()
    cluster.settle(lambda transit: transit.target == cluster.others[0])
    cluster.messages.clear()
    cluster.read_at(cluster.leader, 1)
    cluster.settle()
    fill(cluster)
    cluster.run_with_delay(1.0)
    assert_refused_for_full_disks(cluster)


def test_follower_read_that_times_out_before_its_round_names_the_full_disks_too():
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    cluster.messages.clear()
    cluster.read_at(cluster.leader, 1)
    cluster.messages.clear()
    cluster.run(0.3, lambda transit: False)
    fill(cluster)
    cluster.run_with_delay(0.3)
    assert_refused_for_full_disks(cluster)


def test_refused_reads_do_not_make_the_last_leader_step_down():
    cluster = Cluster()
    cluster.write_until_only_the_follower_knows()
    cluster.messages.clear()
    fill(cluster)
    for number in range(1, 150):
        start_read(cluster, cluster.leader, read(number))
        cluster.run_with_delay(0.02)
    assert cluster.replicas[cluster.leader].proposer.can_confirm_reads


def test_silent_voter_does_not_count_as_lacking_the_slot():
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    cluster.stop(cluster.follower)
    fill(cluster)
    start_read(cluster, cluster.leader, read(1))
    cluster.run_with_delay(1.0)
    assert_refused_for_full_disks(cluster, ", ".join(f"n{node}" for node in cluster.replicas))


def test_vote_that_is_not_durable_yet_keeps_its_slot_from_being_skipped():
    cluster = Cluster()
    cluster.pause_sync(cluster.follower)
    cluster.write()
    cluster.settle(lambda transit: transit.target == cluster.follower)
    cluster.messages.clear()
    fill(cluster)
    start_read(cluster, cluster.leader, read(1))
    cluster.run_with_delay(0.2)
    assert responses(cluster) == []
    cluster.sync(cluster.follower)
    cluster.run_with_delay(0.2)
    assert responses(cluster) == [(Status.DONE, b"new")]


def test_report_from_before_a_read_does_not_count_because_the_voter_may_have_voted_since():
    cluster = Cluster()
    cluster.write()
    held = [transit for transit in cluster.messages if transit.target == cluster.follower]
    cluster.messages.clear()
    fill(cluster)
    start_read(cluster, cluster.leader, read(1))
    cluster.settle()
    fill(cluster, cluster.follower, full=False)
    cluster.messages += held
    cluster.settle(lambda transit: transit.target == cluster.follower)
    assert SUBSCRIBER in cluster.answered()
    start_read(cluster, cluster.leader, read(2))
    cluster.settle(is_no_proposal_or_vote)
    assert responses(cluster) == [(Status.DONE, b"")]
    cluster.run_with_delay(0.1)
    assert responses(cluster)[1:] == [(Status.DONE, b"new")]


BALLOT = Ballot(2, 1)


@pytest.mark.parametrize(
    ("recovered", "may_have_voted"),
    [
        (replay([]), False),
        (replay([AcceptedRecord(BALLOT, 6, NOOP)]), False),
        (replay([AcceptedRecord(Ballot(1, 2), 5, NOOP)]), False),
        (replay([AcceptedRecord(BALLOT, 5, NOOP)]), True),
        (replay([AcceptedRecord(Ballot(3, 2), 5, NOOP)]), True),
        (replay([DecidedRecord(5, NOOP)]), True),
        (replay([], None, 5), True),
        (replay([], None, 0, ((4, 7),)), True),
    ],
    ids=["empty", "gap", "lower", "same", "higher", "decided", "compacted", "corrupt"],
)
def test_acceptor_denies_a_vote_only_if_it_is_certain(recovered, may_have_voted):
    assert Acceptor(recovered, 1000).may_have_voted(BALLOT, 5) is may_have_voted


def test_full_follower_refuses_a_read_for_a_slot_that_it_cannot_learn():
    cluster = Cluster()
    (node,) = cluster.others
    fill(cluster, node)
    cluster.write()
    cluster.settle()
    cluster.read_at(node, 1)
    cluster.settle()
    slot = cluster.decided(cluster.leader)
    text = f"n{node} cannot learn slot {slot}: the disk is full on n{node}; free some space there"
    assert responses(cluster) == [(Status.REFUSED, text.encode())]


def test_follower_refuses_a_waiting_read_when_the_other_disks_fill():
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    cluster.read_at(cluster.follower, 1)
    cluster.settle()
    fill(cluster, cluster.leader, *cluster.others)
    cluster.run(0.25, is_no_proposal_or_vote)
    ((status, text),) = responses(cluster)
    assert status == Status.REFUSED
    assert b"hears no leader: the disk is full on n" in text


def test_disk_report_has_a_short_string_form():
    response = HeartbeatAnswer(7, BALLOT, BALLOT, False, 4, 0, missing_slot=5, fsync_ms=30)
    assert str(response).endswith("unsound decided=4 missing=5 fsync=30ms)")


# --- failover ---


def run_until_another_node_leads(cluster):
    while not set(cluster.leaders()) - {cluster.leader}:
        cluster.advance(0.005)
        cluster.deliver(is_no_proposal_or_vote)


@pytest.mark.parametrize("kind", ["follower read", "max_age"])
@pytest.mark.parametrize("does_reader_take_over", [True, False])
def test_read_for_a_slot_lost_in_a_failover_is_served_once_the_new_leader_is_known(
    kind, does_reader_take_over
):
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    nodes = [cluster.follower, *cluster.others]
    for node in nodes:
        start_read(cluster, node, KINDS[kind])
    cluster.settle()
    cluster.stop(cluster.leader)
    run_until_another_node_leads(cluster)
    cluster.settle()
    (node,) = [each for each in nodes if (each in cluster.leaders()) is does_reader_take_over]
    served = [(m.status, m.data) for at, _, m in cluster.replies if at == node]
    assert served == [(Status.DONE, b"")]


def test_lost_request_for_the_new_barrier_is_repeated():
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    cluster.read_at(cluster.follower, 1)
    cluster.read_at(cluster.others[0], 1)
    cluster.settle()
    cluster.stop(cluster.leader)
    run_until_another_node_leads(cluster)
    cluster.settle(lambda transit: not isinstance(transit.message, BarrierRequest))
    assert cluster.drop(lambda transit: isinstance(transit.message, BarrierRequest)) == 1
    cluster.run_with_delay(0.35)
    assert responses(cluster) == [(Status.DONE, b"")] * 2


def test_duplicate_of_an_earlier_barrier_does_not_release_a_later_read():
    cluster = Cluster()
    cluster.read_at(cluster.others[0], 1)
    cluster.deliver()
    stale = [each for each in cluster.messages if isinstance(each.message, BarrierAnswer)]
    cluster.settle()
    cluster.write()
    cluster.settle(lambda transit: transit.target == cluster.follower)
    cluster.messages.clear()
    cluster.read_at(cluster.others[0], 2)
    cluster.settle()
    assert len(stale) == 1
    cluster.messages += stale
    cluster.settle()
    assert responses(cluster) == [(Status.DONE, b"")]


@each_kind
def test_read_at_the_old_leader_does_not_wait_for_the_lost_slot(request_):
    cluster = Cluster()
    write_that_only_the_leader_accepts(cluster)
    start_read(cluster, cluster.leader, request_)
    cluster.settle()
    cluster.pause_sync(cluster.leader)  # its promise would report the slot
    cluster.send_admin(cluster.leader, TransferLeader(1, cluster.follower))
    cluster.settle()
    (response,) = [m for _, client, m in cluster.replies if client == READER]
    if isinstance(request_, FreshRead):
        assert (response.status, response.data) == (Status.DONE, b"")
    else:
        assert isinstance(response, Redirect)
    assert not cluster.replicas[cluster.leader].is_waiting(READER)


def test_session_read_for_an_acknowledged_slot_is_served_once_the_new_leader_is_known():
    cluster = Cluster()
    cluster.write()
    cluster.settle(lambda transit: transit.target == cluster.follower)
    cluster.messages.clear()
    start_read(
        cluster, cluster.others[0], read(1, Level.SESSION, cluster.decided(cluster.follower))
    )
    cluster.stop(cluster.leader)
    run_until_another_node_leads(cluster)
    cluster.settle()
    assert responses(cluster) == [(Status.DONE, b"new")]
