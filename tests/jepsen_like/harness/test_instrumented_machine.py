"""The harness reads snapshots between commands to check that they are point-in-time."""

from __future__ import annotations

import pytest

from jepsen_like.harness import properties
from jepsen_like.harness.instrumented_machine import (
    InstrumentedMachine,
    LogPosition,
    prepend_command_id,
)
from jepsen_like.harness.machine_calls import Factory
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import PropertyViolation
from jepsen_like.harness.subject import MachineUnderTest
from paxos.core.state_machine import Stamp
from tests.jepsen_like.harness import planted


def apply_all(machine: Factory, commands: int) -> InstrumentedMachine:
    oracle = Oracle(MachineUnderTest(machine))
    hosted = InstrumentedMachine("n1", oracle, oracle.new, lambda: LogPosition(0, False))
    for number in range(commands):
        hosted.apply(prepend_command_id(number, b"add"), Stamp(number + 1, 0, 0))
    return hosted


@pytest.mark.parametrize(
    "machine", [planted.CopiesReferencesToWhatChanges, planted.EncodesTheLiveState]
)
def test_snapshot_changed_by_later_commands_is_detected(machine: Factory) -> None:
    with pytest.raises(PropertyViolation) as found:
        apply_all(machine, 12)
    assert found.value.property_name == properties.SNAPSHOT_ISOLATED


@pytest.mark.parametrize("machine", [planted.Turns, planted.Counter])
def test_snapshot_unaffected_by_later_commands_passes(machine: Factory) -> None:
    hosted = apply_all(machine, 12)
    chunks = hosted.snapshot()
    right = list(hosted.snapshot())
    hosted.apply(prepend_command_id(12, b"add"), Stamp(13, 0, 0))
    assert list(chunks) == right


def test_lazy_snapshot_of_live_state_is_detected_when_the_replica_reads_it() -> None:
    hosted = apply_all(planted.SnapshotsLate, 0)
    chunks = hosted.snapshot()
    hosted.apply(prepend_command_id(0, b"add"), Stamp(1, 0, 0))
    with pytest.raises(PropertyViolation, match="when read immediately"):
        list(chunks)
