"""Invariants 10, 11 and 12: client responses agree with the replicated log.

An operation takes effect at its slot. A history is therefore linearizable if two conditions hold.
First, every response matches the log at its slot. Second, if operation A completed before operation
B started, then B's slot is not lower than A's.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.coverage import Marks
from jepsen_like.sim.invariants.edge_events import EdgeEvents, Happened, Meaning
from jepsen_like.sim.invariants.machines import StateMachines
from jepsen_like.sim.invariants.violation import require
from paxos.core.ids import Slot
from statemachines.edge_config.client import WatchBatch


class Histories:
    """Checks client responses against the applied commands.

    Args:
        machines: The log of applied commands.
        marks: The coverage counters.
    """

    def __init__(self, machines: StateMachines, marks: Marks) -> None:
        self.ended_through: Slot = 0
        self._machines = machines
        self._marks = marks
        self._seen: dict[int, Slot] = {}  # highest slot that each client has observed
        self._refused: list[bytes] = []
        self._edge = EdgeEvents()
        self._looked = 0  # number of applied commands passed to the model

    def begins(self) -> Slot:
        """Return the minimum slot that an operation starting now must reflect."""
        return self.ended_through

    def seen(self, client: int) -> Slot:
        """Return the minimum slot that a client's session read must reflect."""
        return self._seen.get(client, 0)

    def _saw(self, client: int, slot: Slot) -> None:
        if slot > self._seen.get(client, 0):
            self._seen[client] = slot

    def done(
        self, unique: bytes, floor: Slot, slot: Slot, data: bytes, failed: bool, client: int = 0
    ) -> None:
        """Check the result of a command."""
        index = self._machines.where.get(unique)
        require(
            index is not None,
            10,
            "{!r} was acknowledged in slot {}, but never applied",
            unique,
            slot,
        )
        ran = self._machines.ran[index or 0]
        same = (ran.at.slot, ran.result, ran.failed) == (slot, data, failed)
        text = "{!r} was acknowledged with result {!r} in slot {}, but returned {!r} in slot {}"
        require(same, 10, text, unique, data, slot, ran.result, ran.at.slot)
        text = "{!r} took effect in slot {}, but slot {} was acknowledged before it was submitted"
        require(slot > floor, 11, text, unique, slot, floor)
        self.ended_through = max(self.ended_through, slot)
        self._saw(client, slot)

    def refused(self, command: bytes) -> None:
        """Record that a command was refused, so it must never be applied."""
        self._refused.append(command)

    def unknown(self) -> None:
        """Count a command with an unknown outcome."""
        self._marks.hit("outcome was unknown")

    def read(
        self,
        query: bytes,
        floor: Slot,
        slot: Slot,
        data: bytes,
        linearizable: bool,
        client: int = 0,
    ) -> None:
        """Check a read result. ``floor`` is the minimum slot for its consistency level."""
        self.read_at(query, floor, slot, linearizable, client)
        text = "a read of {!r} at slot {} returned {!r}, but the log has {!r}"
        expected = self._machines.value_at(query, slot)
        require(data == expected, 11, text, query, slot, data, expected)

    def read_at(
        self, query: bytes, floor: Slot, slot: Slot, linearizable: bool, client: int = 0
    ) -> None:
        """Check only the slot that a read reflects."""
        text = (
            "a read of {!r} reflects slot {}, but its consistency level requires at least slot {}"
        )
        require(slot >= floor, 11, text, query, slot, floor)
        if linearizable:
            self.ended_through = max(self.ended_through, slot)
        self._saw(client, slot)

    def resumed(self) -> None:
        """Count a watch that completed after a reconnect."""
        self._marks.hit("watch resumed over a reconnect")

    def told(self, key: bytes, start: int, elements: Sequence[bytes]) -> None:
        """Check the result of a watch for a list's elements from index ``start``."""
        expected = self._machines.lists.get(key, [])[start : start + len(elements)]
        text = "a watch of {!r} from index {} delivered {!r}, but the log has {!r}"
        require(elements and expected == list(elements), 12, text, key, start, elements, expected)

    def means(self, command: bytes, meaning: Meaning) -> None:
        """Register a configuration store command's effect before the client sends it."""
        self._edge.means(command, meaning)

    def told_changes(self, pattern: str, after: int, batch: WatchBatch) -> None:
        """Check the result of a configuration store watch for revisions above ``after``."""
        revision = self.revision()
        text = "a watch of {!r} after revision {} delivered events through {}; the latest is {}"
        require(
            after < batch.revision <= revision, 12, text, pattern, after, batch.revision, revision
        )
        told = [Happened(each.revision, each.key, each.value) for each in batch.events]
        expected = self._edge.between(pattern, after, batch.revision)
        if told != expected:
            missing = "; ".join(str(each) for each in expected if each not in told) or "nothing"
            text = "a watch of {!r} after revision {} through {} omitted: {}; it delivered: {}"
            names = "; ".join(map(str, told)) or "nothing"
            require(False, 12, text, pattern, after, batch.revision, missing, names)
        if batch.revision < revision:
            self._marks.hit("watch was told in parts")

    def revision(self) -> int:
        """Return the configuration store's current revision."""
        for ran in self._machines.ran[self._looked :]:
            self._edge.ran(ran)
        self._looked = len(self._machines.ran)
        return self._edge.revision

    def length(self, key: bytes) -> int:
        """Return the current length of a list."""
        return len(self._machines.lists.get(key, ()))

    def finished(self) -> None:
        """Check at the end of a run that no refused command was applied."""
        for command in self._refused:
            text = "{!r} was definitively rejected, but was applied"
            require(command not in self._machines.where, 11, text, command)
