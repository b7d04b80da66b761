"""Checks that a linearizable read waits for a leadership confirmation after its arrival."""

from __future__ import annotations

from jepsen_like.workload.registers import REGISTERS_MACHINE
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.effects import Reply
from paxos.core.events import ReadsRequested
from paxos.core.messages import HeartbeatAnswer, Level, Read, ReadAnswer, Status
from tests.jepsen_like.sim.scripted_cluster import (
    HIGH,
    JOINED,
    LOW,
    VOTERS,
    ScriptedCluster,
    choose_change,
    violates,
)

CLIENT = 1
EVENT = ReadsRequested([(CLIENT, Read(1, Level.LINEARIZABLE, REGISTERS_MACHINE, b"", 0))])
ANSWER = HeartbeatAnswer(7, BALLOT_ZERO, BALLOT_ZERO, True, 0, 0)


def read_comes(stage: ScriptedCluster) -> None:
    stage.checks.before_event(stage.facts[1], EVENT, stage.replica)


def read_is_answered(stage: ScriptedCluster, status: Status = Status.DONE) -> None:
    reply = Reply(CLIENT, ReadAnswer(1, status.value, 0, b""))
    stage.checks.on_reply(stage.facts[1], EVENT, reply)


def test_checker_accepts_read_confirmed_after_its_arrival(stage: ScriptedCluster) -> None:
    read_comes(stage)
    stage.confirms(ANSWER)
    read_is_answered(stage)


def test_checker_detects_read_confirmed_by_a_stale_response(stage: ScriptedCluster) -> None:
    stage.leaves(2, ANSWER)
    read_comes(stage)
    stage.arrives(1, VOTERS[1], ANSWER)
    with violates(11):
        read_is_answered(stage)


def test_checker_detects_read_confirmed_by_a_duplicated_stale_response(
    stage: ScriptedCluster,
) -> None:
    stage.leaves(2, ANSWER)
    read_comes(stage)
    stage.confirms(ANSWER)
    with violates(11):
        read_is_answered(stage)


def test_checker_detects_read_confirmed_by_a_voter_with_a_higher_promise(
    stage: ScriptedCluster,
) -> None:
    read_comes(stage)
    stage.confirms(HeartbeatAnswer(7, HIGH, BALLOT_ZERO, True, 0, 0))
    with violates(11):
        read_is_answered(stage)


def test_checker_detects_read_that_counts_the_vote_of_a_preempted_leader(
    stage: ScriptedCluster,
) -> None:
    stage.facts[1].promised = HIGH
    read_comes(stage)
    stage.confirms(ANSWER)
    with violates(11):
        read_is_answered(stage)


def test_checker_detects_read_that_misses_an_applied_slot(stage: ScriptedCluster) -> None:
    stage.facts[3].applied_through = 5
    read_comes(stage)
    stage.confirms(ANSWER)
    with violates(11):
        read_is_answered(stage)


def decide_a_fourth_voter(stage: ScriptedCluster) -> None:
    """Let the leader learn of a configuration in which nodes 1 and 2 are no quorum."""
    choose_change(stage, 1, JOINED)
    stage.facts[1].decided_through = 1


def test_checker_accepts_confirmed_read_that_waits_across_a_membership_change(
    stage: ScriptedCluster,
) -> None:
    stage.wins(LOW)
    read_comes(stage)
    stage.confirms(ANSWER)
    decide_a_fourth_voter(stage)
    read_is_answered(stage)


def test_checker_detects_read_confirmed_by_the_old_quorum_after_a_membership_change(
    stage: ScriptedCluster,
) -> None:
    stage.wins(LOW)
    read_comes(stage)
    decide_a_fourth_voter(stage)
    stage.confirms(ANSWER)
    with violates(11):
        read_is_answered(stage)


def test_refused_read_needs_no_confirmation(stage: ScriptedCluster) -> None:
    read_comes(stage)
    read_is_answered(stage, Status.REFUSED)
