"""Invariants 5, 6 and 9: all nodes apply the same commands in the same order, exactly once.

The first node to apply a command appends it to a reference log, against which other nodes and
client responses are checked. A separate instance of each state machine provides the expected
results.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.requests import describe_request
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.registers import REGISTERS_MACHINE, SEPARATOR, operation
from paxos.core.config import FEATURE_VERSIONS
from paxos.core.ids import Slot
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed, Stamp, StateMachine, pass_time
from statemachines.task_log import TaskLog


class AppliedCommand(NamedTuple):
    """An applied command. If it failed, ``result`` holds the reason."""

    machine: str
    at: Stamp
    command: bytes
    result: bytes
    failed: bool

    def __str__(self) -> str:
        outcome = "fails with" if self.failed else "gives"
        position = f"{self.at.slot}.{self.at.position} @{self.at.time}"
        return f"{self.machine} {self.command!r} at {position} {outcome} {self.result!r}"


def error_result(error: Exception, at: Stamp) -> bytes:
    """Return the result that every replica must derive from a state machine's exception."""
    if isinstance(error, CommandFailed):
        return str(error).encode()
    prefix = CRASH_PREFIX if at.feature >= FEATURE_VERSIONS else ""
    return f"{prefix}{type(error).__qualname__}".encode()


class Observer(Protocol):
    """A checker that follows one reference state machine. It is called after each of its steps."""

    def on_timers(self, at: Stamp) -> None:
        """Check the timers that fired."""

    def on_executed(self, applied: AppliedCommand) -> None:
        """Check an applied command."""


class ReferenceLog:
    """The reference log of applied commands.

    Args:
        ledger: The chosen values.
        models: Reference state machines, by name, to compare with the cluster's.

    Attributes:
        normalize_error: If set, maps the wordings of an error text in different releases to one.
        observers: Further checkers, by the name of their state machine.
    """

    def __init__(self, ledger: ConsensusLedger, models: Mapping[str, StateMachine]) -> None:
        self.on_executed: list[AppliedCommand] = []
        # Index in ``on_executed``; commands are unique.
        self.index_by_command: dict[bytes, int] = {}
        self.elements_by_key: dict[bytes, list[bytes]] = {}  # appended elements, by key
        self.models = models
        self.normalize_error: Callable[[bytes], bytes] | None = None
        self.observers: dict[str, Observer] = {}
        # The last slot at which each machine's timers fired.
        self._last_timer_slot: dict[str, Slot] = {}
        self._consensus_ledger = ledger
        self._slots: list[Slot] = []  # the slot of each entry in ``on_executed``
        self._versions: dict[bytes, tuple[list[Slot], list[bytes]]] = {}  # by query

    def on_apply(
        self,
        facts: ObservedNodeState,
        machine: str,
        at: Stamp,
        command: bytes,
        result: bytes,
        failed: bool,
    ) -> None:
        """Check a command that a node applied."""
        if failed and self.normalize_error is not None:
            result = self.normalize_error(result)
        index = facts.applied_count
        facts.applied_count += 1
        if index == len(self.on_executed):
            self._append(facts, AppliedCommand(machine, at, command, result, failed))
        elif self.on_executed[index] != (machine, at, command, result, failed):
            entry = AppliedCommand(machine, at, command, result, failed)
            text = "applied command {} on {} is: {}; but on another node it is: {}"
            require(False, 6, text, index + 1, facts.voter, entry, self.on_executed[index])

    def on_timers(self, machine: str, at: Stamp) -> None:
        """Fire the reference's timers too, because their effect may depend on how late they are."""
        if at.slot <= self._last_timer_slot.get(machine, 0):
            return
        self._last_timer_slot[machine] = at.slot
        model, observer = self.models.get(machine), self.observers.get(machine)
        if isinstance(model, TaskLog):
            model.pass_time(at)  # a jump of the calendar fires its timers before they are due
        elif observer is not None:
            pass_time(self.models[machine], at)
        if observer is not None:
            observer.on_timers(at)

    def on_restore(self, facts: ObservedNodeState) -> None:
        """Skip the commands covered by the snapshot that a node restored."""
        facts.applied_count = bisect_right(self._slots, facts.restoring_snapshot_slot)

    def _append(self, facts: ObservedNodeState, entry: AppliedCommand) -> None:
        at, command = entry.at, entry.command
        text = "{} applies slot {}, where no phase-2 quorum has accepted a value"
        require(at.slot in self._consensus_ledger.chosen, 8, text, facts.voter, at.slot)
        text = "{} applies slot {}, but only slots through {} are chosen"
        chosen_through = self._consensus_ledger.chosen_through
        require(at.slot <= chosen_through, 5, text, facts.voter, at.slot, chosen_through)
        if self.on_executed:
            last = self.on_executed[-1]
            in_order = at[:2] > last.at[:2] and at.time >= last.at.time
            require(in_order, 5, "{} applies out of order: {} after {}", facts.voter, entry, last)
        if command in self.index_by_command:
            before = self.on_executed[self.index_by_command[command]]
            chosen = self._consensus_ledger.chosen
            requests = [
                describe_request(command, slot, chosen) for slot in (before.at.slot, at.slot)
            ]
            detail = (
                f"{requests[0]}, retried" if requests[0] == requests[1] else " and ".join(requests)
            )
            text = "{} applies in slot {} a command already applied in slot {} ({}): {}; first: {}"
            require(False, 9, text, facts.voter, at.slot, before.at.slot, detail, entry, before)
        self.index_by_command[command] = len(self.on_executed)
        self.on_executed.append(entry)
        self._slots.append(at.slot)
        self._check_against_model(entry)
        if entry.machine in self.observers:
            self.observers[entry.machine].on_executed(entry)
        if entry.machine == REGISTERS_MACHINE and not entry.failed:
            self._record_version(at.slot, command)

    def _check_against_model(self, entry: AppliedCommand) -> None:
        model = self.models[entry.machine]
        pass_time(model, entry.at)
        try:
            result, failed = model.apply(entry.command, entry.at), False
        except Exception as error:  # noqa: BLE001 - a careless state machine may raise anything
            result, failed = error_result(error, entry.at), True
        text = "{}, but the model returns {!r}"
        require((result, failed) == (entry.result, entry.failed), 6, text, entry, result)

    def _record_version(self, slot: Slot, command: bytes) -> None:
        """Record the new version of the register, list or counter that a command changed."""
        name, key, *arguments = command.split(SEPARATOR)
        if name == b"a":
            self.elements_by_key.setdefault(key, []).append(arguments[-1])
        query = operation(b"p" if name == b"c" else name, key)
        slots, values = self._versions.setdefault(query, ([0], [self._initial_value(query)]))
        slots.append(slot)
        values.append(self.models[REGISTERS_MACHINE].query(query))

    @staticmethod
    def _initial_value(query: bytes) -> bytes:
        return b"0" if query[:1] == b"i" else b""

    def value_at(self, query: bytes, slot: Slot) -> bytes:
        """Return the expected result of ``query`` at ``slot``."""
        known = self._versions.get(query)
        if known is None:
            return self._initial_value(query)
        slots, values = known
        return values[bisect_right(slots, slot) - 1]

    def check_applied(self, facts: ObservedNodeState, applied_through: Slot) -> None:
        """Check that a node applied every command up to its applied watermark."""
        expected = bisect_right(self._slots, applied_through)
        text = "{} applied through slot {}, but executed {} commands instead of {}"
        same = facts.applied_count == expected
        require(same, 6, text, facts.voter, applied_through, facts.applied_count, expected)
