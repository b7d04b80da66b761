"""The state machines that simulated clusters host.

``Registers`` stores a register, an append-only list and a counter under each key. Every written
element is unique, so a lost or duplicated operation is visible in the state as well as in its
result.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from jepsen_like.workload.orders import NumberedOrders
from paxos.core.state_machine import (
    CommandFailed,
    Ownership,
    RequiredPermission,
    Stamp,
    StateMachine,
)
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.format import TaskLogLimits
from statemachines.task_log.machine import TaskLog

REGISTERS_MACHINE = "registers"
EDGE_CONFIG = "edge-config"
TASK_LOG = "tasks"
LOCKS_MACHINE = "locks"
"""The names of the state machines in a simulated cluster."""

SEPARATOR = b"\x00"


class Registers:
    """Registers, lists and counters by key.

    A command or query consists of a one-letter operation name, a key and any arguments, separated
    by zero bytes. The commands are:

    - ``p``: put a value and return the old one.
    - ``a``: append an element and return the new length.
    - ``i``: increment and return the new count.
    - ``c``: compare and set.
    - ``x``: raise an unexpected exception, like a buggy state machine.
    """

    def __init__(self) -> None:
        self._registers: dict[bytes, bytes] = {}
        self._lists: dict[bytes, list[bytes]] = {}
        self._counters: dict[bytes, int] = {}

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply one command."""
        name, key, *arguments = command.split(SEPARATOR)
        if name == b"p":
            before = self._registers.get(key, b"")
            self._registers[key] = arguments[-1]
            return before
        if name == b"a":
            elements = self._lists.setdefault(key, [])
            elements.append(arguments[-1])
            return b"%d" % len(elements)
        if name == b"i":
            count = self._counters[key] = self._counters.get(key, 0) + 1
            return b"%d" % count
        if name == b"c":
            before = self._registers.get(key, b"")
            if before != arguments[0]:
                raise CommandFailed(f"expected {arguments[0]!r}, found {before!r}")
            self._registers[key] = arguments[-1]
            return b""
        if name == b"x":
            raise ZeroDivisionError("a careless state machine; the text must not be replicated")
        raise CommandFailed(f"no operation {name!r}")

    def query(self, query: bytes) -> bytes:
        """Read a register (``p``), a list (``a``, joined by commas) or a counter (``i``)."""
        name, key, *_ = query.split(SEPARATOR)
        if name == b"p":
            return self._registers.get(key, b"")
        if name == b"a":
            return b",".join(self._lists.get(key, ()))
        if name == b"i":
            return b"%d" % self._counters.get(key, 0)
        raise CommandFailed(f"no query {name!r}")

    def watch(self, query: bytes) -> bytes | None:
        """Return the elements of a list from a given index on, or None if there are none yet."""
        _, key, start = query.split(SEPARATOR)
        elements = self._lists.get(key, ())
        first = int(start)
        return b",".join(elements[first:]) if first < len(elements) else None

    def snapshot(self) -> Iterator[bytes]:
        """Return a snapshot in key order, unaffected by later commands.

        Lists are append-only, so recording their current length is enough.
        """
        lists = {key: (elements, len(elements)) for key, elements in self._lists.items()}
        return _snapshot_chunks(dict(self._registers), lists, dict(self._counters))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot."""
        self.__init__()  # type: ignore[misc]
        for chunk in chunks:
            name, key, *rest = chunk.split(SEPARATOR)
            if name == b"p":
                self._registers[key] = rest[0]
            elif name == b"a":
                self._lists[key] = rest
            else:
                self._counters[key] = int(rest[0])


def _snapshot_chunks(
    registers: Mapping[bytes, bytes],
    lists: Mapping[bytes, tuple[Sequence[bytes], int]],
    counters: Mapping[bytes, int],
) -> Iterator[bytes]:
    for key, value in sorted(registers.items()):
        yield SEPARATOR.join((b"p", key, value))
    for key, (elements, length) in sorted(lists.items()):
        yield SEPARATOR.join((b"a", key, *elements[:length]))
    for key, count in sorted(counters.items()):
        yield SEPARATOR.join((b"i", key, b"%d" % count))


COMMAND_ID_BYTES = 8


class NumberedTaskLog(TaskLog):
    """A task log whose commands have a numeric prefix, which is ignored but makes them unique.

    The simulator detects duplicate execution by comparing command bytes, and two claims would
    otherwise be identical.
    """

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply the command that follows the prefix."""
        return super().apply(command[COMMAND_ID_BYTES:], at)


class NumberedEdgeConfig(EdgeConfig):
    """A configuration store with numbered commands, so that two lease renewals differ."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply the command that follows the prefix."""
        return super().apply(command[COMMAND_ID_BYTES:], at)

    def command_needs(self, command: bytes) -> Iterator[RequiredPermission | Ownership]:
        """Return the permissions required by the command that follows the prefix."""
        return super().command_needs(command[COMMAND_ID_BYTES:])


def numbered(number: int, command: bytes) -> bytes:
    """Prefix a command with a number, for the numbered state machines."""
    return number.to_bytes(COMMAND_ID_BYTES, "big") + command


SMALL_BATCH_LIMITS = EdgeConfigLimits(answer_items_max=3)
"""A low limit that splits watch responses into batches even in a run with few changes."""

SCHEDULER_MACHINE = "scheduler"
SCHEDULER_LIMITS = TaskLogLimits(tasks_max=20, keep_finished=2, keep_changes=8)
"""A second task log. It is small, because it is checked in full after every step."""

LIFECYCLE_MACHINE = "lifecycle"
LIFECYCLE_LIMITS = TaskLogLimits(keep_finished=3, keep_changes=150)
"""A third one, for groups, rates and reactions. It retains all the changes of one step."""

ORDERS_MACHINE = "orders"
RELAYED_MACHINE = "relayed"
"""A typed machine with an outbox, and the task log that gets its tasks."""


def make_machines(
    edge_config: bool, task_log: bool = False, locks: bool = False, outbox: bool = False
) -> dict[str, StateMachine]:
    """Return new instances of the state machines that a simulated cluster hosts."""
    machines: dict[str, StateMachine] = {REGISTERS_MACHINE: Registers()}
    if edge_config:
        machines[EDGE_CONFIG] = EdgeConfig(SMALL_BATCH_LIMITS)
    if task_log:
        machines[TASK_LOG] = NumberedTaskLog()
        machines[SCHEDULER_MACHINE] = NumberedTaskLog(SCHEDULER_LIMITS)
        machines[LIFECYCLE_MACHINE] = NumberedTaskLog(LIFECYCLE_LIMITS)
    if outbox:
        machines[ORDERS_MACHINE] = NumberedOrders(COMMAND_ID_BYTES)
        machines[RELAYED_MACHINE] = NumberedTaskLog(TaskLogLimits(keep_changes=8))
    if locks:
        machines[LOCKS_MACHINE] = NumberedEdgeConfig()
    return machines


def operation(name: bytes, key: bytes, *arguments: bytes) -> bytes:
    """Encode a command or query for ``Registers``."""
    return SEPARATOR.join((name, key, *arguments))
