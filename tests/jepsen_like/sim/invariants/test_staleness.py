"""The staleness checker detects reads that are staler than reported or requested."""

from __future__ import annotations

from jepsen_like.sim.nodes.clock import Clock
from jepsen_like.workload.registers import REGISTERS_MACHINE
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
from tests.jepsen_like.sim.scripted_cluster import LOW, VOTERS, ScriptedCluster, violates

CLIENT = 1
S = 1_000_000


def slot_five_was_run_at(stage: ScriptedCluster, second: float) -> None:
    stage.clocks[2].read(second)
    stage.checks.staleness.on_applied(stage.facts[2], 5)


def answered(
    stage: ScriptedCluster, at: float, max_age: int, age: int, slot: int, sender: int = 1
) -> None:
    """Let node 1 receive a read at time ``at`` and answer it on a message from ``sender``."""
    stage.clocks[1].read(at)
    read = FreshRead(1, Level.LINEARIZABLE, REGISTERS_MACHINE, b"", 0, max_age)
    stage.checks.before_event(stage.facts[1], ReadsRequested([(CLIENT, read)]), stage.replica)
    event = Received(VOTERS[sender - 1], BarrierAnswer(1, LOW, slot))
    reply = Reply(CLIENT, FreshAnswer(1, Status.DONE.value, slot, b"", age))
    stage.checks.on_reply(stage.facts[1], event, reply)


def test_read_may_miss_writes_within_its_reported_staleness(stage: ScriptedCluster) -> None:
    slot_five_was_run_at(stage, 10.0)
    answered(stage, at=12.0, max_age=4 * S, age=3 * S, slot=4)
    answered(stage, at=12.0, max_age=0, age=0, slot=5, sender=2)
    assert stage.checks.coverage.counts["follower confirmed a read with the leader"] == 1


def test_checker_detects_read_staler_than_reported(stage: ScriptedCluster) -> None:
    slot_five_was_run_at(stage, 10.0)
    with violates(18):
        answered(stage, at=12.0, max_age=4 * S, age=1 * S, slot=4)


def test_checker_detects_read_staler_than_requested(stage: ScriptedCluster) -> None:
    with violates(18):
        answered(stage, at=12.0, max_age=1 * S, age=2 * S, slot=4)


def test_checker_detects_stale_linearizable_follower_read(stage: ScriptedCluster) -> None:
    slot_five_was_run_at(stage, 11.9)
    with violates(18):
        answered(stage, at=12.0, max_age=0, age=0, slot=4)


def test_staleness_check_allows_for_a_slow_clock(stage: ScriptedCluster) -> None:
    stage.clocks[1] = Clock(0.5, 0.0)
    stage.checks.ledger.clock_checker.add(1, stage.clocks[1], 1.0)
    slot_five_was_run_at(stage, 10.0)
    answered(stage, at=13.0, max_age=4 * S, age=2 * S, slot=4)


def test_client_reported_staleness_is_checked_with_a_drift_allowance(
    stage: ScriptedCluster,
) -> None:
    slot_five_was_run_at(stage, 10.0)
    stage.checks.staleness.check_reported_age(4, 3.0, now=12.0, drift=0.0)
    stage.checks.staleness.check_reported_age(4, 1.5, now=12.0, drift=0.5)
    with violates(18):
        stage.checks.staleness.check_reported_age(4, 1.5, now=12.0, drift=0.0)


def test_checker_accepts_refused_read(stage: ScriptedCluster) -> None:
    slot_five_was_run_at(stage, 10.0)
    stage.clocks[1].read(12.0)
    read = FreshRead(1, Level.LINEARIZABLE, REGISTERS_MACHINE, b"", 0, 0)
    event = ReadsRequested([(CLIENT, read)])
    stage.checks.before_event(stage.facts[1], event, stage.replica)
    refusal = ReadAnswer(1, Status.REFUSED.value, 0, b"hears no leader")
    stage.checks.on_reply(stage.facts[1], event, Reply(CLIENT, refusal))
