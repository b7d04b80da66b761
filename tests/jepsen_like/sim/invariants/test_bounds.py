"""The checkers of resource limits, restarts, quorums, leader stability and livelock."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import nullcontext

import pytest

from jepsen_like.sim.invariants.leadership import LEADERS_AFTER_HEAL_MAX
from jepsen_like.sim.invariants.quorums import require_intersection
from jepsen_like.sim.runs.plan import generate_plan
from jepsen_like.sim.world import EVENTS_PER_INSTANT_MAX, World
from paxos.codec import wrap_submission
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.proposer import InFlight
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import (
    AcceptedRecord,
    Held,
    IssuedRecord,
    PromisedRecord,
    Recovered,
)
from paxos.core.effects import Reply
from paxos.core.events import (
    ClientGone,
    DeadlinePassed,
    ReadsRequested,
    Submission,
    Submitted,
    WatchCancelled,
    WatchRequested,
)
from paxos.core.ids import Instant
from paxos.core.limits import Limits
from paxos.core.messages import Accepted, Level, Promise, Read, ReadAnswer, Redirect, Status, Watch
from paxos.core.replica import Replica
from tests.jepsen_like.sim.scripted_cluster import (
    HIGH,
    LOW,
    ONE,
    TWO,
    VOTERS,
    ScriptedCluster,
    violates,
)

LIMITS = Limits(pending_bytes_max=10, sessions_max=1, reads_max=1, watches_max=1)


@pytest.fixture
def stage() -> ScriptedCluster:
    """Return three nodes with tight bounds."""
    return ScriptedCluster(LIMITS)


def recovered(stage: ScriptedCluster, state: Recovered) -> Replica:
    """Return a replica for node 1 with the given recovered state."""
    configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), alpha=4)
    now = Instant(0.0, 0)
    return Replica(VOTERS[0], configurations, state, {}, random.Random(1), lambda _: (), now)


# --- restarts and disks ---


def test_checker_detects_restart_that_loses_an_issued_ballot(stage: ScriptedCluster) -> None:
    stage.writes(1, IssuedRecord(LOW))
    with violates(2):
        stage.checks.on_start(stage.facts[1], recovered(stage, Recovered()))


@pytest.mark.parametrize(
    "held", [{}, {1: Held(LOW, TWO, False)}, {1: Held(BALLOT_ZERO, ONE, False)}]
)
def test_checker_detects_restart_that_loses_an_accepted_value(
    stage: ScriptedCluster, held: dict[int, Held]
) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    stage.writes(1, AcceptedRecord(LOW, 1, ONE))
    with violates(10):
        stage.checks.on_start(stage.facts[1], recovered(stage, Recovered(LOW, LOW, held)))


def test_checker_accepts_a_restart_without_data_loss(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    stage.writes(1, AcceptedRecord(LOW, 1, ONE))
    held = {1: Held(LOW, ONE, False)}
    stage.checks.on_start(stage.facts[1], recovered(stage, Recovered(LOW, LOW, held)))


def test_checker_detects_record_persisted_out_of_order(stage: ScriptedCluster) -> None:
    first, second = PromisedRecord(LOW), PromisedRecord(HIGH)
    stage.checks.on_staged(stage.facts[1], (first, second), stage.replica)
    with violates(7):
        stage.checks.on_durable(stage.facts[1], (second,))


def test_checker_detects_persisting_a_record_that_was_never_staged(stage: ScriptedCluster) -> None:
    with violates(7):
        stage.checks.on_durable(stage.facts[1], (PromisedRecord(LOW),))


def test_checker_detects_vote_of_a_node_barred_from_voting(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    stage.writes(2, PromisedRecord(LOW), AcceptedRecord(LOW, 1, ONE))
    stage.leaves(2, Accepted(LOW, 1, 0))
    stage.facts[2].must_not_vote = True
    with violates(14):
        stage.leaves(2, Accepted(LOW, 1, 0))
    with violates(14):
        stage.leaves(2, Promise(LOW, 0, None, 0, 0, 0, ()))


# --- quorums ---


class Disjoint(Quorums):
    """Quorums with unvalidated sizes."""

    def __post_init__(self) -> None:
        """Skip the validation."""


@pytest.mark.parametrize(("phase1", "phase2"), [(1, 2), (2, 1), (1, 1)])
def test_checker_detects_nonintersecting_quorums(phase1: int, phase2: int) -> None:
    with violates(8):
        require_intersection(Configuration(1, Disjoint(frozenset(VOTERS), phase1, phase2)))


@pytest.mark.parametrize(("phase1", "phase2"), [(1, 3), (3, 1), (2, 2), (3, 3)])
def test_checker_accepts_intersecting_quorums(phase1: int, phase2: int) -> None:
    require_intersection(Configuration(1, Quorums(frozenset(VOTERS), phase1, phase2)))


# --- bounds ---


def hold_submissions(stage: ScriptedCluster) -> None:
    submitted = Submitted([Submission(1, 1, 1, wrap_submission(b"1234"))])
    stage.checks.before_event(stage.facts[1], submitted, stage.replica)
    stage.replica.proposer._ballot_state.pending.waiting_bytes = 11
    stage.checks.after_event(stage.facts[1], submitted, stage.replica)


def hold_sessions(stage: ScriptedCluster) -> None:
    for _ in range(2):
        stage.replica.executor._sessions._sessions_max += 1
        stage.replica.executor._sessions.open()
    stage.checks.after_event(stage.facts[1], DeadlinePassed(), stage.replica)


def hold_slots(stage: ScriptedCluster) -> None:
    stage.replica.proposer._ballot_state.in_flight.update(
        {slot: InFlight(ONE, 0.0) for slot in range(1, 6)}
    )
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)


def hold_votes(stage: ScriptedCluster) -> None:
    for slot in range(1, 6):
        stage.replica.learner.open(slot, ONE)
    stage.checks.after_event(stage.facts[1], DeadlinePassed(), stage.replica)


def hold_reads(stage: ScriptedCluster) -> None:
    reads = ReadsRequested([(1, Read(n, Level.LINEARIZABLE, "m", b"", 0)) for n in (1, 2)])
    stage.checks.before_event(stage.facts[1], reads, stage.replica)
    stage.checks.after_event(stage.facts[1], reads, stage.replica)


@pytest.mark.parametrize("is_witness", [False, True])
def test_redirect_clears_pending_session_reads_only_on_a_witness(
    stage: ScriptedCluster, is_witness: bool
) -> None:
    facts = stage.facts[1]
    facts.runs_state_machines = not is_witness
    reads = ReadsRequested([(1, Read(n, Level.SESSION, "m", b"", 9)) for n in (1, 2)])
    stage.checks.before_event(facts, reads, stage.replica)
    stage.checks.on_reply(facts, reads, Reply(1, Redirect(0)))
    with nullcontext() if is_witness else violates(16):
        stage.checks.after_event(facts, reads, stage.replica)


def hold_watches(stage: ScriptedCluster) -> None:
    for number in (1, 2):
        watch = WatchRequested(1, Watch(number, "m", b"", 0))
        stage.checks.before_event(stage.facts[1], watch, stage.replica)
        stage.checks.after_event(stage.facts[1], watch, stage.replica)


@pytest.mark.parametrize(
    "hold", [hold_submissions, hold_sessions, hold_slots, hold_votes, hold_reads, hold_watches]
)
def test_checker_detects_exceeding_a_resource_limit(
    stage: ScriptedCluster, hold: Callable[[ScriptedCluster], None]
) -> None:
    with violates(16):
        hold(stage)


def test_canceled_watches_do_not_count_toward_the_limit(stage: ScriptedCluster) -> None:
    for number in (1, 2, 3):
        watch = WatchRequested(1, Watch(number, "m", b"", 0))
        gone = WatchCancelled(1, number) if number < 3 else ClientGone(1)
        for event in (watch, gone):
            stage.checks.before_event(stage.facts[1], event, stage.replica)
            stage.checks.after_event(stage.facts[1], event, stage.replica)


def test_canceled_reads_do_not_count_toward_the_limit(stage: ScriptedCluster) -> None:
    def handle(event: ReadsRequested | WatchCancelled) -> None:
        stage.checks.before_event(stage.facts[1], event, stage.replica)
        stage.checks.after_event(stage.facts[1], event, stage.replica)

    reads = [ReadsRequested([(1, Read(n, Level.LINEARIZABLE, "m", b"", 0))]) for n in (1, 2, 3)]
    for event in (reads[0], WatchCancelled(1, 1), reads[1]):
        handle(event)
    with violates(16):
        handle(reads[2])


def test_unconfirmed_responses_count_toward_their_own_limit(stage: ScriptedCluster) -> None:
    def ask(number: int, *, is_held: bool) -> None:
        read = Read(number, Level.SESSION, "m", b"", 0)
        event = ReadsRequested([(1, read)])
        stage.checks.before_event(stage.facts[1], event, stage.replica)
        if is_held:
            stage.replica.gate.hold(1, Reply(1, ReadAnswer(number, Status.DONE, 1, b"")), 0, read)
        stage.checks.after_event(stage.facts[1], event, stage.replica)

    ask(1, is_held=True)
    ask(2, is_held=False)
    with violates(16):  # the first response has filled the gate
        ask(3, is_held=True)


# --- leaders, clients, time ---


def test_checker_detects_repeated_leader_changes_without_faults(stage: ScriptedCluster) -> None:
    for round_ in range(1, LEADERS_AFTER_HEAL_MAX + 1):
        stage.checks.leadership.on_new_leader(Ballot(round_, 1))
    stage.checks.leadership.on_heal()
    for round_ in range(1, LEADERS_AFTER_HEAL_MAX + 1):
        stage.checks.leadership.on_new_leader(Ballot(100 + round_, 1))
    with violates(13):
        stage.checks.leadership.on_new_leader(Ballot(200, 1))


def test_checker_detects_nonmonotonic_session_read(
    stage: ScriptedCluster,
) -> None:
    histories = stage.checks.histories
    assert histories.session_slot(4) == 0
    histories.check_read(b"p\0k", 0, 3, b"", False, 4)
    assert (histories.session_slot(4), histories.session_slot(5)) == (3, 0)
    with violates(11):
        histories.check_read(b"p\0k", histories.session_slot(4), 2, b"", False, 4)


def test_checker_detects_livelock_at_one_simulated_instant() -> None:
    world = World(1, generate_plan(1), None)

    def spin() -> None:
        world.after(0.0, spin)

    spin()
    with violates(13):
        world.advance(1.0)
    assert world.now == 0.0
    assert EVENTS_PER_INSTANT_MAX < 10**6


def test_advance_stops_after_the_first_event_at_or_past_the_target_time() -> None:
    world = World(1, generate_plan(1), None)
    seen: list[float] = []
    for when in (0.3, 0.1, 0.2, 0.4):
        world.at(when, lambda: seen.append(world.now))
    world.step()
    assert seen == [0.1]
    world.advance(0.25)
    assert seen == [0.1, 0.2, 0.3]
