"""The replay check at startup, which stops code that would change what a node has acknowledged.

It replays the log before the node loads it, so a refusal leaves the data directory unchanged. It
also covers the last slots of the previous run, which the node applies only after an election.
"""

from __future__ import annotations

from collections.abc import Mapping

from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import StateMachine, Versioned
from paxos.replay.comparison import Comparison
from paxos.replay.history import History, slot_of
from paxos.replay.record import BOTH_NAMES, Run
from paxos.replay.scratch import scratch_machines
from paxos.storage.base import StorageError
from statemachines.typed import NOT_KNOWN


def is_enforced(machine: StateMachine) -> bool:
    """Whether a difference stops the node: the state machine is typed or declares a version."""
    return isinstance(machine, Versioned)


def check_at_startup(history: History, run: Run, machines: Mapping[str, StateMachine]) -> None:
    """Check the typed and versioned ones among new state machines, and leave them unchanged.

    Raises:
        ConfigurationInvalid: They cannot run the log, or contradict the trusted part of the record.
    """
    enforced = {name: machine for name, machine in machines.items() if is_enforced(machine)}
    if history.record.run is None or not any(history.decided_after(slot_of(history.latest))):
        return
    with scratch_machines(enforced) as scratch:
        comparison = Comparison(history, run, scratch, history.record.trusted)
        try:
            comparison.replay(history.latest)
        except (StorageError, SnapshotInvalid):
            return  # recovery reports a corrupt snapshot, and knows how to continue without it
    if comparison.differences:
        fix = "Restore the previous code, or make the change in a new version of the state machine"
        if comparison.result is not None and NOT_KNOWN in comparison.result.recorded:
            fix = "To add this command, start the previous code and run `paxos snapshot` first"
        raise MachineIncompatible(
            f"this code does not reproduce the log in {history.directory}:"
            f" {comparison.differences[0]}. Running it would change acknowledged writes, so nothing"
            f" was changed. {fix}. If the recorded results are wrong and this code is right, delete"
            f" {history.directory / BOTH_NAMES}; see docs/replay-check.md"
        )
