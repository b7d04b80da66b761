"""Checks that campaigns need a pre-vote, and that a leader without a quorum steps down."""

from __future__ import annotations

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import IssuedRecord
from paxos.core.events import DeadlinePassed
from paxos.core.limits import DEFAULT_TIMING
from paxos.core.messages import Heartbeat, HeartbeatAnswer
from tests.jepsen_like.sim.scripted_cluster import HIGH, LOW, VOTERS, ScriptedCluster, violates

LONG_S = 10 * DEFAULT_TIMING.election_timeout_s


def send_heartbeat(
    stage: ScriptedCluster, number: int, ballot: Ballot = BALLOT_ZERO, at: float = 0.0
) -> None:
    """Let node 1 handle a deadline and send a heartbeat."""
    stage.facts[1].now = at
    stage.checks.before_event(stage.facts[1], DeadlinePassed(), stage.replica)
    stage.leaves(1, Heartbeat(number, ballot, ballot != BALLOT_ZERO, 0))
    stage.checks.after_event(stage.facts[1], DeadlinePassed(), stage.replica)


def receive_response(
    stage: ScriptedCluster, number: int, hears: Ballot = BALLOT_ZERO, voter: int = 2
) -> None:
    answer = HeartbeatAnswer(number, BALLOT_ZERO, hears, True, 0, 0)
    stage.arrives(1, VOTERS[voter - 1], answer)


def campaigns(stage: ScriptedCluster) -> None:
    stage.checks.on_staged(stage.facts[1], [IssuedRecord(LOW)], stage.replica)


def test_checker_accepts_campaign_with_a_pre_vote_quorum(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1)
    receive_response(stage, 1)
    receive_response(stage, 1, hears=HIGH, voter=3)
    campaigns(stage)


def test_checker_detects_campaign_against_a_live_leader(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1)
    receive_response(stage, 1, hears=HIGH)
    receive_response(stage, 1, hears=HIGH, voter=3)
    with violates(13):
        campaigns(stage)


def test_checker_detects_campaign_without_pre_votes(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1)
    with violates(13):
        campaigns(stage)


def test_checker_detects_campaign_with_a_pre_vote_from_before_a_restart(
    stage: ScriptedCluster,
) -> None:
    send_heartbeat(stage, 1)
    stage.checks.on_start(stage.facts[1], stage.replica)
    receive_response(stage, 1)
    with violates(13):
        campaigns(stage)


def test_former_leader_may_campaign_to_regain_leadership(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1, LOW)
    receive_response(stage, 1, hears=HIGH)
    stage.checks.on_staged(stage.facts[1], [IssuedRecord(Ballot(3, 1))], stage.replica)


def test_checker_accepts_leader_with_a_responsive_quorum(stage: ScriptedCluster) -> None:
    for number in range(1, 100):
        send_heartbeat(stage, number, LOW, at=number * DEFAULT_TIMING.heartbeat_interval_s)
        receive_response(stage, number)


def test_checker_detects_isolated_leader_that_keeps_leading(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1, LOW)
    receive_response(stage, 1)
    with violates(13):
        send_heartbeat(stage, 2, LOW, at=LONG_S)


def test_checker_accepts_isolated_leader_that_steps_down(stage: ScriptedCluster) -> None:
    send_heartbeat(stage, 1, LOW)
    send_heartbeat(stage, 2, at=LONG_S)
    send_heartbeat(stage, 3, at=2 * LONG_S)
