"""Checks that no node overstates its decided slots, and that new voters have caught up."""

from __future__ import annotations

import pytest

from paxos.core.config import Change, Configuration, Member, Part
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import (
    Accepted,
    CatchUp,
    Heartbeat,
    HeartbeatAnswer,
    Nack,
    PeerMessage,
    Prepare,
)
from tests.jepsen_like.sim.scripted_cluster import HIGH, LOW, VOTERS, ScriptedCluster, violates

NEW = Voter(4, 44)


@pytest.mark.parametrize(
    "message",
    [
        Heartbeat(1, BALLOT_ZERO, False, 1),
        HeartbeatAnswer(1, BALLOT_ZERO, BALLOT_ZERO, True, 1, 0),
        Nack(LOW, HIGH, BALLOT_ZERO, 1),
        Accepted(LOW, 1, 1),
        CatchUp(1),
        Prepare(LOW, 1),
    ],
    ids=lambda message: type(message).__name__,
)
def test_checker_detects_message_that_overstates_the_decided_slots(
    stage: ScriptedCluster, message: PeerMessage
) -> None:
    assert stage.replica.learner.decided_through == 0
    with violates(5):
        stage.leaves(1, message)


def propose_new_voter(stage: ScriptedCluster, known: int, part: Part = Part.VOTER) -> None:
    """Let node 1 propose adding node 4, which has reported ``known`` decided slots."""
    facts, elections = stage.facts[1], stage.checks._election_checker
    for number in range(1, 9):  # the leader has known 20 slots for long
        facts.now = 0.1 * number
        elections.on_heartbeat_sent(facts, Heartbeat(number, LOW, True, 20), stage.replica)
    elections.on_heartbeat_response(facts, NEW, HeartbeatAnswer(8, LOW, LOW, True, known, 0))
    stage.wins(LOW)
    voters = (*VOTERS, NEW) if part is Part.VOTER else VOTERS
    members = (*(Member(*voter) for voter in VOTERS), Member(*NEW, part))
    configuration = Configuration(2, Quorums.majority(voters), members)
    stage.proposes(LOW, 1, Value(None, b"", Change(configuration)))


@pytest.mark.parametrize("known", [16, 20])
def test_checker_accepts_new_voter_lagging_within_the_window(
    stage: ScriptedCluster, known: int
) -> None:
    propose_new_voter(stage, known)


def test_checker_detects_new_voter_lagging_beyond_the_window(stage: ScriptedCluster) -> None:
    with violates(13):
        propose_new_voter(stage, 15)


def test_checker_accepts_lagging_new_learner(stage: ScriptedCluster) -> None:
    propose_new_voter(stage, 0, Part.LEARNER)
