"""The reference state machine, against which nodes and client responses are checked.

It applies the log once, in order, with no restart or restore, so its results are correct by
definition. An upgrade test has one reference for each release, and compares the two.
"""

from __future__ import annotations

from bisect import bisect_right

from jepsen_like.harness.log_entries import Command, LogEntry, Logged, Timers
from jepsen_like.harness.machine_calls import Answer, Factory, call, snapshot_bytes, take_effect
from paxos.core.ids import Slot
from paxos.core.state_machine import StateMachine, Watchable


class ReferenceMachine:
    """One release of the state machine, and the log entries that nodes have applied with it.

    Attributes:
        factory: Creates the state machine.
        machine: The state machine at the end of the log.
        log: The entries, in order.
        steps: The commands and timers in ``log``. Every release must have the same ones, whereas
            its migrations depend on the version at which it starts.
        index_by_key: The index in ``log`` of each entry, by its key.
    """

    def __init__(self, factory: Factory) -> None:
        self.factory = factory
        self.machine = factory()
        self.log: list[Logged] = []
        self.steps: list[Logged] = []
        self.index_by_key: dict[object, int] = {}

    def run(self, entry: LogEntry) -> Logged:
        """Return the outcome of an entry, applying the entry if it is not in the log yet."""
        if entry.key not in self.index_by_key:
            response = entry.run(self.machine)
            self.index_by_key[entry.key] = len(self.log)
            state, effect = snapshot_bytes(self.machine), take_effect(self.machine)
            self.log.append(Logged(entry, response, state, effect))
            if isinstance(entry, Command | Timers):
                self.steps.append(self.log[-1])
        return self.log[self.index_by_key[entry.key]]

    def state(self) -> bytes:
        """Return the state at the end of the log."""
        return self.log[-1].state if self.log else snapshot_bytes(self.machine)

    def entry_count_at_slot(self, slot: Slot) -> int:
        """Return the number of entries in the log up to and including ``slot``."""
        return bisect_right(self.log, slot, key=_entry_slot)

    def step_count_at_slot(self, slot: Slot) -> int:
        """Return the number of ``steps`` up to and including ``slot``."""
        return bisect_right(self.steps, slot, key=_entry_slot)

    def query(self, query: bytes, through: int) -> Answer | None:
        """Return the result of a query after the first ``through`` entries."""
        return call(self.replay_prefix(through).query, query)

    def watch(self, query: bytes, through: int) -> Answer | None:
        """Return the result of a watch after the first ``through`` entries, or None."""
        machine = self.replay_prefix(through)
        return call(machine.watch, query) if isinstance(machine, Watchable) else None

    def replay_prefix(self, through: int) -> StateMachine:
        """Return a state machine after the first ``through`` entries. Do not change it."""
        if through == len(self.log):
            return self.machine
        machine = self.factory()
        for record in self.log[:through]:
            record.entry.run(machine)
        return machine


def _entry_slot(record: Logged) -> Slot:
    return record.entry.at.slot
