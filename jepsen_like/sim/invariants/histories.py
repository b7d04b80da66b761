"""Invariants 10, 11 and 12: what clients were told, against the log that was really run.

The log is the witness: an operation takes effect at its slot. So a history is linearizable if every
answer is the log's at its slot, and no operation's slot lies below that of one that had ended
before it began.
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
    """What clients asked and were told.

    Args:
        machines: The log of commands as it was run.
        marks: Takes note of rare states.
    """

    def __init__(self, machines: StateMachines, marks: Marks) -> None:
        self.ended_through: Slot = 0
        self._machines = machines
        self._marks = marks
        self._seen: dict[int, Slot] = {}  # by client: the highest slot it was told of
        self._refused: list[bytes] = []
        self._edge = EdgeEvents()
        self._looked = 0  # at so many of the commands that ran

    def begins(self) -> Slot:
        """An operation begins. Returns the slot it must not reflect less than."""
        return self.ended_through

    def seen(self, client: int) -> Slot:
        """Return the slot that a session read of a client must not reflect less than."""
        return self._seen.get(client, 0)

    def _saw(self, client: int, slot: Slot) -> None:
        if slot > self._seen.get(client, 0):
            self._seen[client] = slot

    def done(
        self, unique: bytes, floor: Slot, slot: Slot, data: bytes, failed: bool, client: int = 0
    ) -> None:
        """A client is told that its command ran."""
        index = self._machines.where.get(unique)
        require(
            index is not None, 10, "{!r} is said to be done in slot {}, and is not", unique, slot
        )
        ran = self._machines.ran[index or 0]
        same = (ran.at.slot, ran.result, ran.failed) == (slot, data, failed)
        text = "{!r} is said to have given {!r} in slot {}, but gave {!r} in slot {}"
        require(same, 10, text, unique, data, slot, ran.result, ran.at.slot)
        text = "{!r} took effect in slot {}, before {}, which had ended when it began"
        require(slot > floor, 11, text, unique, slot, floor)
        self.ended_through = max(self.ended_through, slot)
        self._saw(client, slot)

    def refused(self, command: bytes) -> None:
        """A client is told that its command did not and will not run."""
        self._refused.append(command)

    def unknown(self) -> None:
        """A client is told that nobody can say whether its command ran."""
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
        """A read is answered with the state at ``slot``; ``floor`` is its level's bound."""
        text = "a read of {!r} reflects slot {}, but {} was its bound when it began"
        require(slot >= floor, 11, text, query, slot, floor)
        text = "a read of {!r} at slot {} says {!r}, the log says {!r}"
        expected = self._machines.value_at(query, slot)
        require(data == expected, 11, text, query, slot, data, expected)
        if linearizable:
            self.ended_through = max(self.ended_through, slot)
        self._saw(client, slot)

    def resumed(self) -> None:
        """A watch is answered on another connection than it was asked on."""
        self._marks.hit("watch resumed over a reconnect")

    def told(self, key: bytes, start: int, elements: Sequence[bytes]) -> None:
        """A watch that asked for a list's elements from ``start`` on is answered."""
        expected = self._machines.lists.get(key, [])[start : start + len(elements)]
        text = "a watch of {!r} from {} tells {!r}, the log says {!r}"
        require(elements and expected == list(elements), 12, text, key, start, elements, expected)

    def means(self, command: bytes, meaning: Meaning) -> None:
        """A client is about to send a command to the edge configuration."""
        self._edge.means(command, meaning)

    def told_changes(self, pattern: str, after: int, batch: WatchBatch) -> None:
        """A watch of the edge configuration from a revision on is answered."""
        revision = self.revision()
        text = "a watch of {!r} after revision {} tells what happened through {}; there are {}"
        require(
            after < batch.revision <= revision, 12, text, pattern, after, batch.revision, revision
        )
        told = [Happened(each.revision, each.key, each.value) for each in batch.events]
        expected = self._edge.between(pattern, after, batch.revision)
        if told != expected:
            missing = "; ".join(str(each) for each in expected if each not in told) or "nothing"
            text = (
                "a watch of {!r} after revision {} tells all through {} but for: {}; it tells: {}"
            )
            names = "; ".join(map(str, told)) or "nothing"
            require(False, 12, text, pattern, after, batch.revision, missing, names)
        if batch.revision < revision:
            self._marks.hit("watch was told in parts")

    def revision(self) -> int:
        """Return the edge configuration's revision by now."""
        for ran in self._machines.ran[self._looked :]:
            self._edge.ran(ran)
        self._looked = len(self._machines.ran)
        return self._edge.revision

    def length(self, key: bytes) -> int:
        """Return how many elements a list has by now."""
        return len(self._machines.lists.get(key, ()))

    def finished(self) -> None:
        """No client waits any more."""
        for command in self._refused:
            text = "{!r} was refused for good, and ran"
            require(command not in self._machines.where, 11, text, command)
