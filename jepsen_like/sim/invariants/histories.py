"""Invariants 10, 11 and 12: client responses agree with the replicated log.

An operation takes effect at its slot. A history is therefore linearizable if two conditions hold.
First, every response matches the log at its slot. Second, if operation A completed before operation
B started, then B's slot is not lower than A's.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.edge_events import ChangeEventModel, CommandEffect, KeyChange
from jepsen_like.sim.invariants.machines import ReferenceLog
from jepsen_like.sim.invariants.violation import require
from paxos.core.ids import Slot
from statemachines.edge_config.client import WatchBatch


class HistoryChecker:
    """Checks client responses against the applied commands.

    Args:
        machines: The log of applied commands.
        coverage: The coverage counters.
    """

    def __init__(self, machines: ReferenceLog, coverage: CoverageCounters) -> None:
        self.last_completed_slot: Slot = 0
        self._machines = machines
        self._coverage = coverage
        self._session_slots: dict[int, Slot] = {}  # highest slot that each client has observed
        self._rejected_commands: list[bytes] = []
        self._config_model = ChangeEventModel()
        self._model_command_count = 0  # number of applied commands passed to the model

    def min_slot(self) -> Slot:
        """Return the minimum slot that an operation starting now must reflect."""
        return self.last_completed_slot

    def session_slot(self, client: int) -> Slot:
        """Return the minimum slot that a client's session read must reflect."""
        return self._session_slots.get(client, 0)

    def _advance_session_slot(self, client: int, slot: Slot) -> None:
        if slot > self._session_slots.get(client, 0):
            self._session_slots[client] = slot

    def check_command(
        self, command: bytes, min_slot: Slot, slot: Slot, data: bytes, failed: bool, client: int = 0
    ) -> None:
        """Check the result of a command."""
        index = self._machines.index_by_command.get(command)
        require(
            index is not None,
            10,
            "{!r} was acknowledged in slot {}, but never applied",
            command,
            slot,
        )
        applied = self._machines.on_executed[index or 0]
        same = (applied.at.slot, applied.result, applied.failed) == (slot, data, failed)
        text = "{!r} was acknowledged with result {!r} in slot {}, but returned {!r} in slot {}"
        require(same, 10, text, command, data, slot, applied.result, applied.at.slot)
        text = "{!r} took effect in slot {}, but slot {} was acknowledged before it was submitted"
        require(slot > min_slot, 11, text, command, slot, min_slot)
        self.last_completed_slot = max(self.last_completed_slot, slot)
        self._advance_session_slot(client, slot)

    def record_refusal(self, command: bytes) -> None:
        """Record that a command was refused, so it must never be applied."""
        self._rejected_commands.append(command)

    def record_unknown_outcome(self) -> None:
        """Count a command with an unknown outcome."""
        self._coverage.hit("outcome was unknown")

    def check_read(
        self,
        query: bytes,
        min_slot: Slot,
        slot: Slot,
        data: bytes,
        linearizable: bool,
        client: int = 0,
    ) -> None:
        """Check a read result. ``min_slot`` is the minimum slot for its consistency level."""
        self.check_read_slot(query, min_slot, slot, linearizable, client)
        text = "a read of {!r} at slot {} returned {!r}, but the log has {!r}"
        expected = self._machines.value_at(query, slot)
        require(data == expected, 11, text, query, slot, data, expected)

    def check_read_slot(
        self, query: bytes, min_slot: Slot, slot: Slot, linearizable: bool, client: int = 0
    ) -> None:
        """Check only the slot that a read reflects."""
        text = (
            "a read of {!r} reflects slot {}, but its consistency level requires at least slot {}"
        )
        require(slot >= min_slot, 11, text, query, slot, min_slot)
        if linearizable:
            self.last_completed_slot = max(self.last_completed_slot, slot)
        self._advance_session_slot(client, slot)

    def record_watch_resume(self) -> None:
        """Count a watch that completed after a reconnect."""
        self._coverage.hit("watch resumed over a reconnect")

    def check_watch(self, key: bytes, start: int, elements: Sequence[bytes]) -> None:
        """Check the result of a watch for a list's elements from index ``start``."""
        expected = self._machines.elements_by_key.get(key, [])[start : start + len(elements)]
        text = "a watch of {!r} from index {} delivered {!r}, but the log has {!r}"
        require(elements and expected == list(elements), 12, text, key, start, elements, expected)

    def register_command(self, command: bytes, effect: CommandEffect) -> None:
        """Register a configuration store command's effect before the client sends it."""
        self._config_model.register_command(command, effect)

    def check_config_watch(self, pattern: str, after: int, batch: WatchBatch) -> None:
        """Check the result of a configuration store watch for revisions above ``after``."""
        revision = self.revision()
        text = "a watch of {!r} after revision {} delivered events through {}; the latest is {}"
        require(
            after < batch.revision <= revision, 12, text, pattern, after, batch.revision, revision
        )
        delivered_changes = [
            KeyChange(each.revision, each.key, each.value) for each in batch.events
        ]
        expected = self._config_model.events_in_range(pattern, after, batch.revision)
        if delivered_changes != expected:
            missing = (
                "; ".join(str(each) for each in expected if each not in delivered_changes)
                or "nothing"
            )
            text = "a watch of {!r} after revision {} through {} omitted: {}; it delivered: {}"
            names = "; ".join(map(str, delivered_changes)) or "nothing"
            require(False, 12, text, pattern, after, batch.revision, missing, names)
        if batch.revision < revision:
            self._coverage.hit("watch was told in parts")

    def revision(self) -> int:
        """Return the configuration store's current revision."""
        for applied in self._machines.on_executed[self._model_command_count :]:
            self._config_model.on_executed(applied)
        self._model_command_count = len(self._machines.on_executed)
        return self._config_model.revision

    def list_length(self, key: bytes) -> int:
        """Return the current length of a list."""
        return len(self._machines.elements_by_key.get(key, ()))

    def check_rejected_commands(self) -> None:
        """Check at the end of a run that no refused command was applied."""
        for command in self._rejected_commands:
            text = "{!r} was definitively rejected, but was applied"
            require(command not in self._machines.index_by_command, 11, text, command)
