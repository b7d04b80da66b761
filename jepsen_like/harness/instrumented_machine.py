"""Wrappers that check every call to the user's state machine in a simulated cluster.

``Hosted`` wraps each node's state machine, which must match the reference in result and state after
every log entry. Each command is prefixed with a unique number, so that the exactly-once checks can
distinguish identical commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from jepsen_like.harness import properties
from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.log_entries import Adoption, Command, LogEntry, Migration, Timers
from jepsen_like.harness.machine_calls import (
    Answer,
    SlowReading,
    call,
    chunks_of,
    restored,
    state_of,
)
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import Asked, Broken, beside, display, keep
from jepsen_like.harness.reference import Reference
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.state_machine import CommandFailed, Stamp, StateMachine, Timed, Watchable
from paxos.errors import is_crash

MACHINE = "machine"
"""The name of the user's state machine in the simulated cluster."""

_NUMBER_BYTES = 4

NO_OP = b"\xff" * _NUMBER_BYTES
"""A command that the wrappers do not pass to the user's state machine."""


def numbered(number: int, command: bytes) -> bytes:
    """Return ``command`` prefixed with ``number``."""
    return number.to_bytes(_NUMBER_BYTES, "big") + command


def unnumbered(data: bytes) -> tuple[int, bytes]:
    """Split the output of ``numbered`` into the number and the command."""
    return int.from_bytes(data[:_NUMBER_BYTES], "big"), data[_NUMBER_BYTES:]


class Position(NamedTuple):
    """The slot that a node is applying, or the slot of the snapshot that it is restoring."""

    slot: Slot
    is_restoring: bool


class Hosted:
    """The state machine of one incarnation of a node, checked against the reference.

    Args:
        node: The node name.
        oracle: The expected results.
        reference: The release that the node runs.
        position: Returns the node's position in the log.
    """

    def __init__(
        self, node: str, oracle: Oracle, reference: Reference, position: Callable[[], Position]
    ) -> None:
        self.applied = 0
        self._position = position
        self._node = node
        self._oracle = oracle
        self._reference = reference
        self._machine = reference.factory()
        self._version = 1
        self._past = ""  # text for failure reports that mentions a restore
        self._reading: SlowReading | None = None  # advances one chunk per log entry

    def apply(self, data: bytes, at: Stamp) -> bytes:
        """Apply a command, and compare the result and state with the reference."""
        if data == NO_OP:
            return b""
        number, command = unnumbered(data)
        return self._run(Command(number, command, self._oracle.time.shifted(at))).unwrap()

    def due(self) -> int | None:
        """Return the replicated time of the next timer.

        For a slot before the latest jump of time this is too early, so ``pass_time`` checks again.
        """
        due = self.next_timer()
        return None if due is None else due - self._oracle.time.offset_us

    def next_timer(self) -> int | None:
        """Return the time of the next timer, as the state machine sees it."""
        try:
            due = self._machine.due() if isinstance(self._machine, Timed) else None
            return None if due is None else int(due)
        except Exception as error:  # noqa: BLE001 - a replica also continues without timers
            self._crashed("due()", error)
            return None

    def pass_time(self, at: Stamp) -> None:
        """Fire the timers that are due, and compare the state with the reference."""
        due, at = self.next_timer(), self._oracle.time.shifted(at)
        if due is not None and due <= at.time:
            self._run(Timers(at))

    def _run(self, entry: LogEntry) -> Answer:
        before = state_of(self._machine)
        answer = entry.run(self._machine)
        is_command = isinstance(entry, Command)
        if answer.error is not None:
            self._failed(entry, answer.error)
        self._version = entry.at.version
        after = state_of(self._machine)
        if answer.failed and is_command:
            text = "{} rejected {} ({}), but its state changed from {} to {}"
            why = answer.data.decode()
            facts: tuple[object, ...] = (self._node, entry, why, *beside(before, after))
            keep(after == before, properties.FAILURE_CHANGES_NOTHING, text, *facts)
        right = self._oracle.run(self._reference, entry)
        broken = properties.SNAPSHOT_IS_ALL if self._past else properties.SAME_RUN_SAME_STATE
        expected = self._reference.log[self.applied].entry
        text = "{}{} runs {} where a standalone machine with the same log runs {}"
        keep(entry.key == expected.key, broken, text, self._node, self._past, entry, expected)
        self.applied += 1
        self._compare(entry, answer, right.answer)
        text = "after {}, {}{} has the snapshot {}; a standalone machine with the same log has {}"
        facts = (entry, self._node, self._past, *beside(after, right.state))
        keep(after == right.state, broken, text, *facts)
        invariant = self._oracle.subject.invariant
        if invariant is not None and self._is_current() and not isinstance(entry, Adoption):
            self._ask_invariant(invariant, entry, after)
        self._read_on()
        return answer

    def _failed(self, entry: LogEntry, error: Exception) -> None:
        if isinstance(error, MachineIncompatible):
            raise Broken(properties.CODE_IS_COMPATIBLE, f"{self._node} stops at {entry}: {error}")
        if isinstance(entry, Migration | Adoption):
            text = f"{entry} raised {type(error).__qualname__} on {self._node}"
            raise Broken(properties.MIGRATION_WORKS, text) from error
        if isinstance(entry, Timers) or is_crash(error):
            self._crashed(entry, error)

    def _is_current(self) -> bool:
        """Whether the user's requirements apply. An older version may have the bug being fixed."""
        return self._reference is self._oracle.new and self._version == self._oracle.newest

    def _crashed(self, what: object, error: Exception) -> None:
        if self._is_current():
            self._oracle.crashed(what, error)

    def _ask_invariant(self, invariant: Invariant, entry: LogEntry, state: bytes) -> None:
        """Check that the user's invariant holds and does not modify the state."""
        who = f"{self._node}{self._past}"
        trouble = invariant.trouble(self._machine)
        if trouble:
            text = "after {}, {} has the snapshot {}, and {} {}"
            told = text.format(entry, who, display().state(state), invariant.name, trouble)
            raise Broken(invariant.promise, told, text)
        after = state_of(self._machine)
        text = "{} was evaluated on {}, whose state changed from {} to {}"
        facts = (invariant.name, who, *beside(state, after))
        keep(after == state, properties.INVARIANT_CHANGES_NOTHING, text, *facts)

    def _read_on(self) -> None:
        """Read one chunk of the pending snapshot, or start a new snapshot if it is finished."""
        if self._reading is None or self._reading.read() is None:
            self._reading = SlowReading(self._node, self._machine)

    def _compare(self, asked: object, answer: Answer | None, right: Answer | None) -> None:
        text = "{}{} answers {} with {}; a standalone machine with the same log returns {}"
        facts = (self._node, self._past, asked, answer or "nothing", right or "nothing")
        broken = properties.SNAPSHOT_IS_ALL if self._past else properties.SAME_RUN_SAME_ANSWERS
        keep(answer == right, broken, text, *facts)

    def query(self, query: bytes) -> bytes:
        """Run a query, and check that it does not modify the state."""
        right, change = self._reference.query, properties.QUERY_CHANGES_NOTHING
        answer = self._look(self._machine.query, right, query, change)
        if answer is None:
            text = f"query returned None for {Asked(query)}"
            raise Broken(properties.RESULTS_ARE_BYTES, text)
        return answer

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch, and check that it does not modify the state."""
        if not isinstance(self._machine, Watchable):
            raise CommandFailed("this release of the state machine has no watches")
        right, change = self._reference.watch, properties.WATCH_CHANGES_NOTHING
        return self._look(self._machine.watch, right, query, change)

    def _look(
        self,
        verb: Callable[[bytes], bytes | None],
        reference: Callable[[bytes, int], Answer | None],
        query: bytes,
        promise: str,
    ) -> bytes | None:
        before = state_of(self._machine)
        answer = call(verb, query)
        if answer is not None and answer.error is not None and answer.crashed:
            self._crashed(Asked(query), answer.error)
        after = state_of(self._machine)
        text = "{} ran the query {}, and its state changed from {} to {}"
        facts = (self._node, Asked(query), *beside(before, after))
        keep(before == after, promise, text, *facts)
        self._compare(Asked(query), answer, reference(query, self.applied))
        return None if answer is None else answer.unwrap()

    def snapshot(self) -> Iterable[bytes]:
        """Take a snapshot, and check while it is read that later commands do not affect it."""
        reading = SlowReading(self._node, self._machine)
        return iter(reading.read, None)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Restore a snapshot that the node has read from its disk or from a peer."""
        self.applied = self._reference.applied(self._position().slot)
        if self.applied:
            self._version = self._reference.log[self.applied - 1].entry.at.version
        self._replace(list(chunks))

    def _replace(self, kept: list[bytes]) -> None:
        """Restore a new state machine from a snapshot, and check that the snapshot round-trips."""
        machine = restored(self._blank, list(kept))
        before, after = b"".join(kept), state_of(machine)
        text = "{} was restored from the snapshot {}, but its snapshot is now {}"
        same = before == after
        keep(same, properties.SNAPSHOT_IS_ALL, text, self._node, *beside(before, after))
        self._machine = machine
        self._reading = None
        self._past = ", restored from its snapshot,"

    def _blank(self) -> StateMachine:
        """Return a new state machine, as a node has it just before it restores a snapshot."""
        return self._reference.factory()

    def renew(self) -> bytes:
        """Replace the state machine with one restored from its snapshot; return the snapshot."""
        chunks, due = chunks_of(self._machine), self.next_timer()
        self._replace(chunks)
        text = "{}'s next timer was due at {}, but it is due at {} after a restore"
        restored_due = self.next_timer()
        keep(restored_due == due, properties.SNAPSHOT_IS_ALL, text, self._node, due, restored_due)
        return b"".join(chunks)


class LogModel:
    """The simulator's model of the state machine, which returns the results in the oracle's log.

    ``Hosted`` has already compared them with the reference.
    """

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle

    def apply(self, data: bytes, at: Stamp) -> bytes:
        """Return the logged result of a command."""
        if data == NO_OP:
            return b""
        answer = self._oracle.outcomes(unnumbered(data)[0])[0].answer
        if answer.failed:
            raise CommandFailed(self.canonical(answer.data).decode())
        return answer.data

    @staticmethod
    def canonical(_text: bytes) -> bytes:
        """Return the same text for every error, because releases may word it differently."""
        return b"failed"
