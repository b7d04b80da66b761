"""The model checker's reads run the production read path. ``test_mutants.py`` plants more bugs."""

import math

import pytest

from jepsen_like.explore.bounds import Bounds, voter
from jepsen_like.explore.node import Action, Node
from jepsen_like.explore.reads import ReadChecker
from jepsen_like.explore.search import search
from paxos.core.consensus.acceptor import Acceptor
from paxos.core.consensus.proposer import Proposer
from paxos.core.serving.reads.barrier import ReadBarrier

BOUNDS = Bounds(proposers=1, ballots=1, reads=True)


def leader_with_a_shared_vote():
    nodes = {me: Node(me, 0, BOUNDS) for me in BOUNDS.nodes}
    leader = nodes[voter(1)]
    for prepare in leader.step(Action.CAMPAIGN, BOUNDS):
        if prepare.to is not None:
            for promise in nodes[prepare.to].step(prepare, BOUNDS):
                if promise.to is not None:
                    leader.step(promise, BOUNDS)
    leader.step(Action.SUBMIT, BOUNDS)
    return leader.agreement


@pytest.mark.parametrize(
    ("preempted", "readers"),
    [
        ((), {"read at n1", "follower read at n1", "follower read at n2", "follower read at n3"}),
        ((3,), {"read at n1", "follower read at n1", "follower read at n2"}),
        ((2, 3), set()),
        ((1,), set()),
    ],
)
def test_reads_are_served_at_the_shared_slot_while_a_quorum_confirms(preempted, readers):
    leader = leader_with_a_shared_vote()
    reads = list(ReadChecker(BOUNDS).run_reads(leader, leader, frozenset(map(voter, preempted))))
    assert leader.learner.decided_through == 0
    assert all(read.slot == 1 for read in reads)
    assert {read.description[2:].split(" that ")[0] for read in reads} == readers


@pytest.mark.parametrize(("voted", "slots"), [((), {0}), ((2,), set()), ((2, 3), set())])
def test_reads_with_full_disks_skip_only_a_slot_that_no_quorum_has_accepted(voted, slots):
    leader = leader_with_a_shared_vote()
    leader.proposer.enter_read_only()
    votes = frozenset((voter(node), 1) for node in voted)
    reads = ReadChecker(BOUNDS).run_reads(leader, leader, frozenset(), votes)
    assert {read.slot for read in reads} == slots


def test_full_voter_that_denies_its_vote_is_a_violation(monkeypatch):
    monkeypatch.setattr(Acceptor, "may_have_voted", lambda *_: False)
    violation = search(BOUNDS, math.inf, math.inf).violation
    assert violation.number == 11
    assert "with full disks" in violation.text


def test_round_that_counts_a_report_from_before_its_heartbeat_is_a_violation(monkeypatch):
    report = ReadBarrier.on_missing_slot
    monkeypatch.setattr(
        ReadBarrier, "on_missing_slot", lambda self, v, _, slot: report(self, v, 2**60, slot)
    )
    violation = search(BOUNDS, math.inf, math.inf).violation
    assert violation.number == 11
    assert "hops after" in violation.text
    assert "with full disks" in violation.text


def test_read_that_joins_a_round_in_progress_is_a_violation(monkeypatch):
    def join(barrier, reader):
        (barrier._rounds[-1].reads if barrier._rounds else barrier._queued_reads).append(reader)

    monkeypatch.setattr(ReadBarrier, "add", join)
    violation = search(BOUNDS, math.inf, math.inf).violation
    assert violation.number == 11
    assert "a read at n1 that arrives 0 hops after a read at n1" in violation.text


@pytest.mark.slow
def test_deposed_leader_that_ignores_higher_promises_is_a_violation(monkeypatch):
    monkeypatch.setattr(Proposer, "is_preempted_by", lambda *_: False)
    violation = search(Bounds(voters=1, reads=True), math.inf, math.inf).violation
    assert violation.number == 11
