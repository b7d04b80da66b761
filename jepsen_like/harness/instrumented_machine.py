"""Wrappers that check every call to the user's state machine in a simulated cluster.

``InstrumentedMachine`` wraps each node's state machine, which must match the reference in result
and state after every log entry. Each command is prefixed with a unique number, so that the
exactly-once checks can distinguish identical commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple
from zlib import crc32

from jepsen_like.harness import properties
from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.log_entries import Adoption, Command, LogEntry, Migration, Timers
from jepsen_like.harness.machine_calls import (
    Answer,
    LazySnapshotReader,
    call,
    restore_machine,
    snapshot_bytes,
    snapshot_chunks,
    take_effect,
)
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import (
    PropertyViolation,
    RequestText,
    current_formatter,
    diff_snapshots,
    require,
)
from jepsen_like.harness.reference import ReferenceMachine
from jepsen_like.harness.step_check import Transition, copy_of
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.serving.timers import TIMER_ADVANCE_MIN_US
from paxos.core.state_machine import CommandFailed, Stamp, StateMachine, Timed, Watchable
from paxos.errors import is_crash

MACHINE_NAME = "machine"
"""The name of the user's state machine in the simulated cluster."""

_COMMAND_ID_BYTES = 4

NO_OP = b"\xff" * _COMMAND_ID_BYTES
"""A command that the wrappers do not pass to the user's state machine."""


def prepend_command_id(number: int, command: bytes) -> bytes:
    """Return ``command`` prefixed with ``number``."""
    return number.to_bytes(_COMMAND_ID_BYTES, "big") + command


def split_command_id(data: bytes) -> tuple[int, bytes]:
    """Split the output of ``prepend_command_id`` into the number and the command."""
    return int.from_bytes(data[:_COMMAND_ID_BYTES], "big"), data[_COMMAND_ID_BYTES:]


class LogPosition(NamedTuple):
    """The slot that a node is applying, or the slot of the snapshot that it is restoring."""

    slot: Slot
    is_restoring: bool


class InstrumentedMachine:
    """The state machine of one incarnation of a node, checked against the reference.

    Args:
        node: The node name.
        oracle: The expected results.
        reference: The release that the node runs.
        position: Returns the node's position in the log.
    """

    def __init__(
        self,
        node: str,
        oracle: Oracle,
        reference: ReferenceMachine,
        position: Callable[[], LogPosition],
    ) -> None:
        self.applied = 0
        self._position = position
        self._node = node
        self._oracle = oracle
        self._reference_machine = reference
        self._machine = reference.factory()
        self._version = 1
        self._effect = 0  # of the entries since the replica last took it
        self._restore_label = ""  # text for failure reports that mentions a restore
        self._snapshot_reader: LazySnapshotReader | None = None  # advances one chunk per log entry

    def apply(self, data: bytes, at: Stamp) -> bytes:
        """Apply a command, and compare the result and state with the reference."""
        if data == NO_OP:
            return b""
        number, command = split_command_id(data)
        return self._run(Command(number, command, self._oracle.time.shift_stamp(at))).unwrap()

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
            self._on_crash("due()", error)
            return None

    def pass_time(self, at: Stamp) -> None:
        """Fire the timers that are due, and compare the state with the reference."""
        due, at = self.next_timer(), self._oracle.time.shift_stamp(at)
        if due is None or due > at.time:
            return
        if not self._run(Timers(at)).failed:
            self._note_stuck_timer(due, at)

    def _note_stuck_timer(self, fired: int, at: Stamp) -> None:
        """Record a timer that a node would report as failing; see ``TimerScheduler.fire``."""
        if self._oracle.stuck_timer or not self._runs_newest_version():
            return
        due = self.next_timer()
        if due is not None and due <= at.time and due < fired + TIMER_ADVANCE_MIN_US:
            state = current_formatter().state(snapshot_bytes(self._machine))
            self._oracle.stuck_timer = f"after at.time={at.time}, due() returns {due} for {state}"

    def _paxos_take_effect(self) -> int:
        """Return the checksum of the latest changes, for the replica's results digest."""
        effect, self._effect = self._effect, 0
        return effect

    def _run(self, entry: LogEntry) -> Answer:
        before = snapshot_bytes(self._machine)
        factory = self._reference_machine.factory
        earlier = copy_of(self._machine, factory) if self._needs_step_check(entry) else None
        response = entry.run(self._machine)
        is_command = isinstance(entry, Command)
        if response.error is not None:
            self._on_error(entry, response.error)
        self._version = entry.at.version
        after = snapshot_bytes(self._machine)
        if response.failed and is_command:
            text = "{} rejected {} ({}), but its state changed from {} to {}"
            reason = response.data.decode()
            args: tuple[object, ...] = (self._node, entry, reason, *diff_snapshots(before, after))
            require(after == before, properties.FAILURE_PRESERVES_STATE, text, *args)
        expected = self._oracle.run(self._reference_machine, entry)
        property_name = (
            properties.SNAPSHOT_COMPLETE if self._restore_label else properties.SAME_STATE
        )
        expected_entry = self._reference_machine.log[self.applied].entry
        text = "{}{} runs {} where a standalone machine with the same log runs {}"
        require(
            entry.key == expected_entry.key,
            property_name,
            text,
            self._node,
            self._restore_label,
            entry,
            expected_entry,
        )
        self.applied += 1
        self._compare_responses(entry, response, expected.answer)
        text = "after {}, {}{} has the snapshot {}; a standalone machine with the same log has {}"
        args = (entry, self._node, self._restore_label, *diff_snapshots(after, expected.state))
        require(after == expected.state, property_name, text, *args)
        effect = take_effect(self._machine)
        text = "{} makes other changes on {}{} than on a standalone machine with the same log"
        args = (entry, self._node, self._restore_label)
        require(effect == expected.effect, property_name, text, *args)
        if effect:
            self._effect = crc32(b"%d" % effect, self._effect)
        invariant = self._oracle.subject.invariant
        if (
            invariant is not None
            and self._runs_newest_version()
            and not isinstance(entry, Adoption)
        ):
            self._check_invariant(invariant, entry, after)
        if earlier is not None:
            step = Transition(entry, response, earlier, self._machine, factory)
            for check in self._oracle.subject.step_checks:
                check.run(step, self._oracle.step_counts)
        self._read_next_chunk()
        return response

    def _needs_step_check(self, entry: LogEntry) -> bool:
        """Whether the user's step checks apply to an entry, and no other node has run it yet."""
        oracle = self._oracle
        if (
            not oracle.subject.step_checks
            or self._reference_machine is not oracle.new
            or entry.key in oracle.new.index_by_key
        ):
            return False
        if isinstance(entry, Migration):  # earlier ones only set up a new, empty state machine
            return entry.at.version > oracle.deployed_version
        return not isinstance(entry, Adoption) and entry.at.version == oracle.newest_version

    def _on_error(self, entry: LogEntry, error: Exception) -> None:
        if isinstance(error, MachineIncompatible):
            raise PropertyViolation(
                properties.CODE_IS_COMPATIBLE, f"{self._node} stops at {entry}: {error}"
            )
        if isinstance(entry, Migration | Adoption):
            text = f"{entry} raised {type(error).__qualname__} on {self._node}"
            raise PropertyViolation(properties.MIGRATION_SUCCEEDS, text) from error
        if isinstance(entry, Timers) or is_crash(error):
            self._on_crash(entry, error)

    def _runs_newest_version(self) -> bool:
        """Whether the user's requirements apply. An older version may have the bug being fixed."""
        return (
            self._reference_machine is self._oracle.new
            and self._version == self._oracle.newest_version
        )

    def _on_crash(self, what: object, error: Exception) -> None:
        if self._runs_newest_version():
            self._oracle.record_crash(what, error)

    def _check_invariant(self, invariant: Invariant, entry: LogEntry, state: bytes) -> None:
        """Check that the user's invariant holds and does not modify the state."""
        node_label = f"{self._node}{self._restore_label}"
        violation = invariant.find_violation(self._machine)
        if violation:
            text = "after {}, {} has the snapshot {}, and {} {}"
            message = text.format(
                entry, node_label, current_formatter().state(state), invariant.name, violation
            )
            raise PropertyViolation(invariant.property_name, message, text)
        after = snapshot_bytes(self._machine)
        text = "{} was evaluated on {}, whose state changed from {} to {}"
        args = (invariant.name, node_label, *diff_snapshots(state, after))
        require(after == state, properties.INVARIANT_IS_READ_ONLY, text, *args)

    def _read_next_chunk(self) -> None:
        """Read one chunk of the pending snapshot, or start a new snapshot if it is finished."""
        if self._snapshot_reader is None or self._snapshot_reader.read() is None:
            self._snapshot_reader = LazySnapshotReader(self._node, self._machine)

    def _compare_responses(
        self, request: object, response: Answer | None, expected: Answer | None
    ) -> None:
        text = "{}{} answers {} with {}; a standalone machine with the same log returns {}"
        args = (
            self._node,
            self._restore_label,
            request,
            response or "nothing",
            expected or "nothing",
        )
        property_name = (
            properties.SNAPSHOT_COMPLETE if self._restore_label else properties.SAME_RESULTS
        )
        require(response == expected, property_name, text, *args)

    def query(self, query: bytes) -> bytes:
        """Run a query, and check that it does not modify the state."""
        expected, property_name = self._reference_machine.query, properties.QUERY_IS_READ_ONLY
        response = self._checked_read(self._machine.query, expected, query, property_name)
        if response is None:
            text = f"query returned None for {RequestText(query)}"
            raise PropertyViolation(properties.RESULTS_ARE_BYTES, text)
        return response

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch, and check that it does not modify the state."""
        if not isinstance(self._machine, Watchable):
            raise CommandFailed("this release of the state machine has no watches")
        expected, property_name = self._reference_machine.watch, properties.WATCH_IS_READ_ONLY
        return self._checked_read(self._machine.watch, expected, query, property_name)

    def _checked_read(
        self,
        method: Callable[[bytes], bytes | None],
        reference: Callable[[bytes, int], Answer | None],
        query: bytes,
        property_name: str,
    ) -> bytes | None:
        before = snapshot_bytes(self._machine)
        response = call(method, query)
        if response is not None and response.error is not None and response.crashed:
            self._on_crash(RequestText(query), response.error)
        after = snapshot_bytes(self._machine)
        text = "{} ran the query {}, and its state changed from {} to {}"
        args = (self._node, RequestText(query), *diff_snapshots(before, after))
        require(before == after, property_name, text, *args)
        self._compare_responses(RequestText(query), response, reference(query, self.applied))
        return None if response is None else response.unwrap()

    def snapshot(self) -> Iterable[bytes]:
        """Take a snapshot, and check while it is read that later commands do not affect it."""
        reader = LazySnapshotReader(self._node, self._machine)
        return iter(reader.read, None)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Restore a snapshot that the node has read from its disk or from a peer."""
        self.applied = self._reference_machine.entry_count_at_slot(self._position().slot)
        if self.applied:
            self._version = self._reference_machine.log[self.applied - 1].entry.at.version
        self._restore_chunks(list(chunks))

    def _restore_chunks(self, chunks: list[bytes]) -> None:
        """Restore a new state machine from a snapshot, and check that the snapshot round-trips."""
        machine = restore_machine(self._new_machine, list(chunks))
        before, after = b"".join(chunks), snapshot_bytes(machine)
        text = "{} was restored from the snapshot {}, but its snapshot is now {}"
        snapshots_match = before == after
        require(
            snapshots_match,
            properties.SNAPSHOT_COMPLETE,
            text,
            self._node,
            *diff_snapshots(before, after),
        )
        self._machine = machine
        self._snapshot_reader = None
        self._restore_label = ", restored from its snapshot,"

    def _new_machine(self) -> StateMachine:
        """Return a new state machine, as a node has it just before it restores a snapshot."""
        return self._reference_machine.factory()

    def round_trip_snapshot(self) -> bytes:
        """Replace the state machine with one restored from its snapshot; return the snapshot."""
        chunks, due = snapshot_chunks(self._machine), self.next_timer()
        self._restore_chunks(chunks)
        text = "{}'s next timer was due at {}, but it is due at {} after a restore"
        restored_deadline = self.next_timer()
        require(
            restored_deadline == due,
            properties.SNAPSHOT_COMPLETE,
            text,
            self._node,
            due,
            restored_deadline,
        )
        return b"".join(chunks)


class LogModel:
    """The simulator's model of the state machine, which returns the results in the oracle's log.

    ``InstrumentedMachine`` has already compared them with the reference.
    """

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle

    def apply(self, data: bytes, at: Stamp) -> bytes:
        """Return the logged result of a command."""
        if data == NO_OP:
            return b""
        response = self._oracle.outcomes(split_command_id(data)[0])[0].answer
        if response.failed:
            raise CommandFailed(self.normalize_error(response.data).decode())
        return response.data

    @staticmethod
    def normalize_error(_text: bytes) -> bytes:
        """Return the same text for every error, because releases may word it differently."""
        return b"failed"
