"""Wrappers that check every call to the user's state machine in a simulated cluster.

``Reference`` applies the log once, in order, with no restart or restore; its results are correct by
definition. ``Hosted`` wraps each node's state machine, which must match the reference in result and
state after every command. Each command is prefixed with a unique number, so that the exactly-once
checks can distinguish identical commands.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import NamedTuple

from jepsen_like.harness import properties
from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.properties import Asked, Broken, beside, keep, shown
from paxos.core.executor import even_recursion_limit
from paxos.core.ids import Slot
from paxos.core.results import describe_failure
from paxos.core.state_machine import (
    CommandFailed,
    Stamp,
    StateMachine,
    Watchable,
    pass_time,
)

Factory = Callable[[], StateMachine]

MACHINE = "machine"
"""The name of the user's state machine in the simulated cluster."""

_NUMBER_BYTES = 4


def numbered(number: int, command: bytes) -> bytes:
    """Return ``command`` prefixed with ``number``."""
    return number.to_bytes(_NUMBER_BYTES, "big") + command


def unnumbered(data: bytes) -> tuple[int, bytes]:
    """Split the output of ``numbered`` into the number and the command."""
    return int.from_bytes(data[:_NUMBER_BYTES], "big"), data[_NUMBER_BYTES:]


class Answer(NamedTuple):
    """The result of a command, query or watch. If it failed, ``data`` is the error message."""

    data: bytes
    failed: bool

    def __str__(self) -> str:
        return f"an error ({self.data.decode()})" if self.failed else shown(self.data)


class Logged(NamedTuple):
    """A command in the log, with the reference's result and resulting state."""

    number: int
    command: bytes
    at: Stamp
    answer: Answer
    state: bytes


def state_of(machine: StateMachine) -> bytes:
    """Return the snapshot of a state machine as one byte string.

    Raises:
        Broken: Taking the snapshot failed.
    """
    return b"".join(chunks_of(machine))


def chunks_of(machine: StateMachine) -> list[bytes]:
    """Return the snapshot of a state machine as a list of chunks.

    Raises:
        Broken: ``snapshot`` raised, or produced a chunk that is not bytes.
    """
    try:
        chunks = list(machine.snapshot())
    except Exception as error:
        raise Broken(properties.SNAPSHOT_WORKS, f"snapshot raised {error!r}") from error
    for chunk in chunks:
        text = "snapshot returned a chunk that is {!r}, not bytes"
        keep(isinstance(chunk, bytes), properties.SNAPSHOT_WORKS, text, chunk)
    return chunks


def restored(factory: Factory, chunks: Iterable[bytes]) -> StateMachine:
    """Return a new state machine, restored from ``chunks``.

    Raises:
        Broken: ``restore`` raised.
    """
    machine = factory()
    try:
        machine.restore(chunks)
    except Exception as error:
        text = f"restore raised {error!r} on the output of snapshot"
        raise Broken(properties.SNAPSHOT_WORKS, text) from error
    return machine


def call(verb: Callable[..., bytes | None], *arguments: object) -> Answer | None:
    """Call a state machine method as the executor does, turning exceptions into failed results.

    Every call gets the same available recursion depth, as it does on a replica. A result of None is
    returned unchanged.

    Raises:
        Broken: The method returned something other than bytes or None.
    """
    limit = even_recursion_limit()
    try:
        result = verb(*arguments)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - a replica also turns it into the result
        return Answer(describe_failure(error), True)
    finally:
        sys.setrecursionlimit(limit)
    if result is None:
        return None
    text = "{} returned {!r}, which is not bytes"
    name = getattr(verb, "__name__", "it")
    keep(isinstance(result, bytes), properties.RESULTS_ARE_BYTES, text, name, result)
    return Answer(result, False)


class SlowReading:
    """Reads a snapshot one chunk at a time, as a node does while it keeps applying commands.

    Args:
        name: The node name, for the failure report.
        machine: The state machine. Its ``snapshot`` method is called immediately.
    """

    def __init__(self, name: str, machine: StateMachine) -> None:
        self._name = name
        self._right = chunks_of(machine)
        self._taken: list[bytes] = []
        try:
            self._chunks = iter(machine.snapshot())
        except Exception as error:
            raise Broken(properties.SNAPSHOT_WORKS, f"snapshot raised {error!r}") from error

    def read(self) -> bytes | None:
        """Return the next chunk, or None at the end.

        Raises:
            Broken: The chunks differ from the state at the time of the ``snapshot`` call, or end
                early.
        """
        try:
            chunk = next(self._chunks, None)
        except Exception as error:
            text = f"reading a snapshot of {self._name} after further commands raised {error!r}"
            raise Broken(properties.SNAPSHOT_STANDS_STILL, text) from error
        if chunk is not None:
            self._taken.append(chunk)
        text = "a snapshot of {} was {} when read immediately, but {} when read later"
        right = self._right if chunk is None else self._right[: len(self._taken)]
        facts = (self._name, *beside(b"".join(self._right), b"".join(self._taken)))
        keep(self._taken == right, properties.SNAPSHOT_STANDS_STILL, text, *facts)
        return chunk


class Reference:
    """The reference state machine, which applies each command of the log exactly once.

    Args:
        factory: Creates the state machine.
        invariant: The user's invariant, checked on every node after every command.
    """

    def __init__(self, factory: Factory, invariant: Invariant | None = None) -> None:
        self.invariant = invariant
        self.log: list[Logged] = []
        self.place: dict[int, int] = {}  # log index by command number
        self._factory = factory
        self._machine = factory()

    @property
    def watchable(self) -> bool:
        """Whether the state machine supports watches."""
        return isinstance(self._machine, Watchable)

    def run(self, number: int, command: bytes, at: Stamp) -> Logged:
        """Return the log entry of a command, applying the command if it is not in the log yet."""
        known = self.place.get(number)
        if known is not None:
            return self.log[known]
        answer = _command(self._machine, command, at)
        self.place[number] = len(self.log)
        self.log.append(Logged(number, command, at, answer, state_of(self._machine)))
        return self.log[-1]

    def state(self) -> bytes:
        """Return the state at the end of the log."""
        return self.log[-1].state if self.log else state_of(self._machine)

    def applied(self, slot: Slot) -> int:
        """Return the number of commands in the log up to and including ``slot``."""
        return bisect_right(self.log, slot, key=lambda logged: logged.at.slot)

    def query(self, query: bytes, through: int) -> Answer | None:
        """Return the result of a query after the first ``through`` commands."""
        return call(self._after(through).query, query)

    def watch(self, query: bytes, through: int) -> Answer | None:
        """Return the result of a watch after the first ``through`` commands, or None."""
        machine = self._after(through)
        return call(machine.watch, query) if isinstance(machine, Watchable) else None

    def _after(self, through: int) -> StateMachine:
        if through == len(self.log):
            return self._machine
        machine = self._factory()
        for logged in self.log[:through]:
            _command(machine, logged.command, logged.at)
        return machine


def _command(machine: StateMachine, command: bytes, at: Stamp) -> Answer:
    pass_time(machine, at)
    answer = call(machine.apply, command, at)
    text = "apply returned None for {}"
    if answer is None:
        raise Broken(properties.RESULTS_ARE_BYTES, text.format(Asked(command)))
    return answer


class Hosted:
    """The state machine of one incarnation of a node, checked against the reference.

    Args:
        node: The node name.
        factory: Creates the state machine.
        reference: The reference that it must match.
    """

    def __init__(self, node: str, factory: Factory, reference: Reference) -> None:
        self.applied = 0
        self._node = node
        self._factory = factory
        self._reference = reference
        self._machine = factory()
        self._past = ""  # text for failure reports that mentions a restore
        self._reading: SlowReading | None = None  # advances one chunk per command

    def apply(self, data: bytes, at: Stamp) -> bytes:
        """Apply a command, and compare the result and state with the reference."""
        number, command = unnumbered(data)
        pass_time(self._machine, at)
        before = state_of(self._machine)
        answer = _command(self._machine, command, at)
        after = state_of(self._machine)
        if answer.failed:
            text = "{} rejected {} ({}), but its state changed from {} to {}"
            why = answer.data.decode()
            facts: tuple[object, ...] = (self._node, Asked(command), why, *beside(before, after))
            keep(after == before, properties.FAILURE_CHANGES_NOTHING, text, *facts)
        right = self._reference.run(number, command, at)
        self.applied += 1
        self._compare(command, answer, right.answer)
        text = "after {}, {}{} has the snapshot {}; a standalone machine with the same log has {}"
        facts = (Asked(command), self._node, self._past, *beside(after, right.state))
        broken = properties.SNAPSHOT_IS_ALL if self._past else properties.SAME_RUN_SAME_STATE
        keep(after == right.state, broken, text, *facts)
        if self._reference.invariant is not None:
            self._ask_invariant(self._reference.invariant, command, after)
        self._read_on()
        if answer.failed:
            raise CommandFailed(answer.data.decode())
        return answer.data

    def _ask_invariant(self, invariant: Invariant, command: bytes, state: bytes) -> None:
        """Check that the user's invariant holds and does not modify the state."""
        who = f"{self._node}{self._past}"
        trouble = invariant.trouble(self._machine)
        text = "after {}, {} has the snapshot {}, and {} {}"
        facts: tuple[object, ...] = (Asked(command), who, shown(state), invariant.name, trouble)
        keep(not trouble, invariant.promise, text, *facts)
        after = state_of(self._machine)
        text = "{} was evaluated on {}, whose state changed from {} to {}"
        facts = (invariant.name, who, *beside(state, after))
        keep(after == state, properties.INVARIANT_CHANGES_NOTHING, text, *facts)

    def _read_on(self) -> None:
        """Read one chunk of the pending snapshot, or start a new snapshot if it is finished."""
        if self._reading is None or self._reading.read() is None:
            self._reading = SlowReading(self._node, self._machine)

    def _compare(self, asked: bytes, answer: Answer | None, right: Answer | None) -> None:
        text = "{}{} answers {} with {}; a standalone machine with the same log returns {}"
        facts = (self._node, self._past, Asked(asked), answer or "nothing", right or "nothing")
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

    def _look(
        self,
        verb: Callable[[bytes], bytes | None],
        reference: Callable[[bytes, int], Answer | None],
        query: bytes,
        promise: str,
    ) -> bytes | None:
        before = state_of(self._machine)
        answer = call(verb, query)
        after = state_of(self._machine)
        text = "{} ran the query {}, and its state changed from {} to {}"
        facts = (self._node, Asked(query), *beside(before, after))
        keep(before == after, promise, text, *facts)
        self._compare(query, answer, reference(query, self.applied))
        if answer is None:
            return None
        if answer.failed:
            raise CommandFailed(answer.data.decode())
        return answer.data

    def snapshot(self) -> Iterable[bytes]:
        """Take a snapshot, and check while it is read that later commands do not affect it."""
        reading = SlowReading(self._node, self._machine)
        return iter(reading.read, None)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Restore a new state machine from a snapshot, and check that the snapshot round-trips."""
        kept = list(chunks)
        machine = restored(self._factory, list(kept))
        before, after = b"".join(kept), state_of(machine)
        text = "{} was restored from the snapshot {}, but its snapshot is now {}"
        same = before == after
        keep(same, properties.SNAPSHOT_IS_ALL, text, self._node, *beside(before, after))
        self._machine = machine
        self._reading = None
        self._past = ", restored from its snapshot,"

    def renew(self) -> bytes:
        """Replace the state machine with one restored from its snapshot; return the snapshot."""
        chunks = chunks_of(self._machine)
        self.restore(chunks)
        return b"".join(chunks)


class HostedWatchable(Hosted):
    """A ``Hosted`` state machine that supports watches."""

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch, and check that it does not modify the state."""
        machine = self._machine
        if not isinstance(machine, Watchable):
            raise CommandFailed("it cannot be watched any more")
        right, change = self._reference.watch, properties.WATCH_CHANGES_NOTHING
        return self._look(machine.watch, right, query, change)


def host(node: str, factory: Factory, reference: Reference) -> Hosted:
    """Return a node's wrapped state machine, which supports watches if the user's does."""
    kind = HostedWatchable if reference.watchable else Hosted
    return kind(node, factory, reference)
