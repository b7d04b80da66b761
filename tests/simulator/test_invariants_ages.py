"""The staleness checker detects reads that are staler than reported or requested."""

from __future__ import annotations

from jepsen_like.sim.clock import Clock
from jepsen_like.workload.registers import REGISTERS
from paxos.core.effects import Reply
from paxos.core.events import ReadsRequested, Received
from paxos.core.messages import (
    BarrierAnswer,
    FreshAnswer,
    FreshRead,
    Level,
    ReadAnswer,
    Status,
)
from tests.simulator.stage import LOW, VOTERS, Stage, violates

CLIENT = 1
S = 1_000_000


def slot_five_was_run_at(stage: Stage, second: float) -> None:
    stage.clocks[2].read(second)
    stage.checks.ages.applied(stage.facts[2], 5)


def answered(stage: Stage, at: float, max_age: int, age: int, slot: int, sender: int = 1) -> None:
    """Let node 1 receive a read at time ``at`` and answer it on a message from ``sender``."""
    stage.clocks[1].read(at)
    read = FreshRead(1, Level.LINEARIZABLE, REGISTERS, b"", 0, max_age)
    stage.checks.before(stage.facts[1], ReadsRequested([(CLIENT, read)]), stage.replica)
    event = Received(VOTERS[sender - 1], BarrierAnswer(1, LOW, slot))
    reply = Reply(CLIENT, FreshAnswer(1, Status.DONE.value, slot, b"", age))
    stage.checks.answers(stage.facts[1], event, reply)


def test_answer_may_lack_what_was_run_since_the_age_that_it_tells(stage: Stage) -> None:
    slot_five_was_run_at(stage, 10.0)
    answered(stage, at=12.0, max_age=4 * S, age=3 * S, slot=4)
    answered(stage, at=12.0, max_age=0, age=0, slot=5, sender=2)
    assert stage.checks.marks.counts["follower confirmed a read with the leader"] == 1


def test_answer_older_than_it_says_violates_eighteen(stage: Stage) -> None:
    slot_five_was_run_at(stage, 10.0)
    with violates(18):
        answered(stage, at=12.0, max_age=4 * S, age=1 * S, slot=4)


def test_answer_older_than_was_asked_for_violates_eighteen(stage: Stage) -> None:
    with violates(18):
        answered(stage, at=12.0, max_age=1 * S, age=2 * S, slot=4)


def test_linearizable_answer_at_a_follower_lacks_nothing_run_before_it_came(stage: Stage) -> None:
    slot_five_was_run_at(stage, 11.9)
    with violates(18):
        answered(stage, at=12.0, max_age=0, age=0, slot=4)


def test_slow_clock_measures_less_than_passed(stage: Stage) -> None:
    stage.clocks[1] = Clock(0.5, 0.0)
    stage.checks.ledger.clocks.add(1, stage.clocks[1], 1.0)
    slot_five_was_run_at(stage, 10.0)
    answered(stage, at=13.0, max_age=4 * S, age=2 * S, slot=4)


def test_age_that_a_client_is_told_counts_the_way_too(stage: Stage) -> None:
    slot_five_was_run_at(stage, 10.0)
    stage.checks.ages.told(4, 3.0, now=12.0, drift=0.0)
    stage.checks.ages.told(4, 1.5, now=12.0, drift=0.5)
    with violates(18):
        stage.checks.ages.told(4, 1.5, now=12.0, drift=0.0)


def test_refused_read_is_let_pass(stage: Stage) -> None:
    slot_five_was_run_at(stage, 10.0)
    stage.clocks[1].read(12.0)
    read = FreshRead(1, Level.LINEARIZABLE, REGISTERS, b"", 0, 0)
    event = ReadsRequested([(CLIENT, read)])
    stage.checks.before(stage.facts[1], event, stage.replica)
    refusal = ReadAnswer(1, Status.REFUSED.value, 0, b"hears no leader")
    stage.checks.answers(stage.facts[1], event, Reply(CLIENT, refusal))
