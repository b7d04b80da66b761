"""The outbox of a typed machine: the tasks that its commands have enqueued.

A task enters the outbox in the transaction of its command. A worker watches the outbox, assigns the
kind to its task log, copies the tasks there, and then removes them here (see
``paxos.tasks.relay``). Each task has a sequence number, and the task log ignores numbers that it
has seen, so any step can be repeated. Another task log has not seen them, so the assignment
excludes its workers until no task of the kind is left.

The outbox stores only what the command passed. The task's decorator may differ between replicas
during a deployment, so the relaying worker adds its options. The function's module may differ too,
so it is not stored either: a replica adds the origin in its own code when it answers a watch. It
adds its decorator's ``group`` and ``on_failure`` too, which a worker with older code would drop. A
worker whose release does not know those options leaves the task in the outbox.
"""

from __future__ import annotations

from base64 import b32encode
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from itertools import chain, islice
from typing import Any, Final, NamedTuple
from zlib import crc32

from paxos.core.config import FEATURE_TASK_LIFECYCLE
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import fail_malformed
from statemachines.common.quota import ENTRY_OVERHEAD_BYTES, QUOTA_EXCEEDED_PREFIX
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.state import StateError

OUTBOX_WATCH: Final = "\0outbox"
OUTBOX_ASSIGNMENT: Final = "\0assigned"
OUTBOX_REMOVAL: Final = "\0relayed"
"""The names of the requests. The wire name of a class is printable."""

KIND_BYTES_MAX: Final = 64 * 1024 * 1024
"""The size of the tasks of one kind. A kind without a worker must not block other commands."""

OUTBOX_FULL_PREFIX: Final = f"{QUOTA_EXCEEDED_PREFIX}too many enqueued tasks of kind"
"""How the error for a full outbox starts. A sent command that gets it is retried, not rejected."""

RESPONSE_TASKS_MAX: Final = 64
RESPONSE_BYTES_MAX: Final = 256 * 1024
"""The limits of one response, which keep the command that relays a kind's tasks small."""

_current_outbox: ContextVar[Outbox] = ContextVar("current_outbox")


class Entry(NamedTuple):
    """An enqueued task: its sequence number, arguments and encoded options."""

    number: int
    payload: bytes
    options: bytes

    @property
    def size(self) -> int:
        """The bytes that it is charged."""
        return ENTRY_OVERHEAD_BYTES + len(self.payload) + len(self.options)

    @property
    def id_suffix(self) -> str:
        """What tells the task's ID from the others of its kind and machine."""
        return str(from_bytes(self.options).get("id") or self.number)


def task_id(machine: str, kind: str, entry: Entry) -> str:
    """Return the ID that an entry of a state machine's outbox has in the task log."""
    return f"{kind}-{crc32(machine.encode()):08x}-{entry.id_suffix}"


def _with_derived_id(kind: str, entry: Entry, counts: Counter[str], at: Stamp) -> Entry:
    """Give a task an ID that depends on the stamp, so a resent command gives it the same one.

    Each kind is counted separately, so code that adds a task of another kind changes no ID. The ID
    is an option and not a field, because workers decode an entry with a fixed number of fields.
    """
    counts[kind] += 1
    bits = at._derive(f"task {kind} {counts[kind]}").to_bytes(16)
    suffix = b32encode(bits[:10]).decode().lower()  # as long as a sequence number
    return entry._replace(options=to_bytes({**from_bytes(entry.options), "id": suffix}))


def enqueue(
    kind: str, payload: bytes, options: bytes, *, needs_lifecycle: bool = False
) -> str | None:
    """Add a task to the transaction of the running command or timer, and return its ID.

    Below feature level 13, the ID is None, and ``needs_lifecycle`` is refused.
    """
    outbox = _current_outbox.get(None)
    if outbox is None:
        raise StateError(
            f"{kind}.enqueue() works only in a command or timer of a typed.State. Elsewhere, call"
            f" client.tasks.submit({kind}, ...). If this is one, the cluster is below feature level"
            " 9: run `paxos upgrade`"
        )
    return outbox.stage(kind, Entry(0, payload, options), needs_lifecycle=needs_lifecycle)


class Outbox:
    """The tasks that no worker has relayed yet, by kind.

    Attributes:
        staged: The tasks of the running call. They are not replicated state, and those of a failed
            call stay here until the next ``begin`` discards them.
    """

    def __init__(self) -> None:
        # The waiting tasks of each kind, in rising order of their numbers. No queue is empty.
        self._queues: dict[str, deque[Entry]] = {}
        # The sum of ``Entry.size`` in each queue. It has the same keys as ``_queues``.
        self._sizes: dict[str, int] = {}
        # The task log to which a kind is relayed, so that workers of two logs cannot both relay one
        # task. An assignment ends when the kind's queue becomes empty.
        self._task_logs: dict[str, str] = {}
        # The highest number that any task has had, or 0. It never falls, so no number is reused.
        self._last_number = 0
        self.staged: list[tuple[str, Entry]] = []
        # The sum of ``Entry.size`` in ``staged``, of all kinds.
        self._staged_bytes = 0
        # How many IDs the running call has derived, by kind, and its stamp.
        self._id_counts: Counter[str] = Counter()
        self._at = Stamp(0, 0, 0)

    def begin(self, at: Stamp) -> None:
        """Start a call. It must run in a context of its own."""
        _current_outbox.set(self)
        self._at = at
        if self.staged:
            self._discard_staged()

    def _discard_staged(self) -> None:
        self.staged = []
        self._staged_bytes = 0
        self._id_counts.clear()

    def stage(self, kind: str, entry: Entry, *, needs_lifecycle: bool = False) -> str | None:
        """Like ``enqueue``, for this outbox. Raise ``CommandFailed`` if it is full."""
        at = self._at
        has_lifecycle = at.feature >= FEATURE_TASK_LIFECYCLE
        if needs_lifecycle and not has_lifecycle:
            raise StateError(
                f"{kind}.enqueue(): the options group and on_failure need feature level 13: upgrade"
                " every node, then run `paxos upgrade`"
            )
        if self._sizes.get(kind, 0) + self._staged_bytes + entry.size > KIND_BYTES_MAX:
            raise CommandFailed(
                f"{QUOTA_EXCEEDED_PREFIX}too many enqueued tasks of kind {kind} are waiting; start"
                " a worker for it, or enqueue fewer in one command"
            )
        if has_lifecycle:
            entry = _with_derived_id(kind, entry, self._id_counts, at)
        self.staged.append((kind, entry))
        self._staged_bytes += entry.size
        return task_id(at._machine, kind, entry) if has_lifecycle else None

    def is_staged_id(self, value: object) -> bool:
        """Return whether ``stage`` has returned this value as an ID during the running call."""
        return (
            type(value) is str
            and self._at.feature >= FEATURE_TASK_LIFECYCLE
            and any(value == task_id(self._at._machine, *each) for each in self.staged)
        )

    def commit(self, at: Stamp) -> None:
        """Keep the tasks of a call that has succeeded."""
        is_sent_without_ids = at._seed and at.feature < FEATURE_TASK_LIFECYCLE
        for kind, entry in self.staged:
            if is_sent_without_ids:
                entry = _with_derived_id(kind, entry, self._id_counts, at)
            # The time keeps the numbers rising if a machine of this name is created again.
            self._last_number = max(self._last_number + 1, at.time)
            self._append(kind, entry._replace(number=self._last_number))
        self._discard_staged()

    def _append(self, kind: str, entry: Entry) -> None:
        self._queues.setdefault(kind, deque()).append(entry)
        self._sizes[kind] = self._sizes.get(kind, 0) + entry.size

    def peek(
        self,
        kinds: Any,
        origins: Mapping[str, Any],
        declared_options: Mapping[str, Mapping[str, str]],
    ) -> bytes | None:
        """Answer ``watch_query`` with the first tasks of each kind, or None if there are none."""
        if type(kinds) is not tuple:
            fail_malformed("the kinds are not a list")
        rows = []
        waiting = [each for each in self._queues if each in kinds]
        for kind in waiting:
            entries: list[Entry] = []
            bytes_left = RESPONSE_BYTES_MAX // len(waiting)  # a backlog must not starve other kinds
            for entry in islice(self._queues[kind], RESPONSE_TASKS_MAX):
                bytes_left -= entry.size
                if entries and bytes_left < 0:
                    break
                entries.append(entry)
            if declared := declared_options.get(kind):
                entries = [
                    each._replace(options=to_bytes({**declared, **from_bytes(each.options)}))
                    for each in entries
                ]
            rows.append((kind, origins.get(kind), entries))
        return to_bytes(rows) if rows else None

    def backlog(self, time: int) -> dict[str, dict[str, float]]:
        """Return each kind's number of tasks, and the age of its oldest at a replicated time."""
        return {
            kind: {"tasks": len(queue), "oldest_s": max(0, time - queue[0].number) / 1e6}
            for kind, queue in self._queues.items()
        }

    def assign(self, fields: Any) -> bytes:
        """Apply ``assignment_command``."""
        if type(fields) is not tuple or tuple(map(type, fields)) != (str, int, str):
            fail_malformed("an assignment is not (kind, number, task log)")
        kind, number, task_log = fields
        if kind not in self._queues or self._queues[kind][0].number != number:
            return to_bytes(None)
        return to_bytes(self._task_logs.setdefault(kind, task_log))

    def remove(self, fields: Any) -> bytes:
        """Apply ``removal_command``."""
        if type(fields) is not tuple or tuple(map(type, fields)) != (str, int):
            fail_malformed("a removal is not (kind, number)")
        kind, number = fields
        while (queue := self._queues.get(kind)) and queue[0].number <= number:
            self._sizes[kind] -= queue.popleft().size
            if not queue:
                del self._queues[kind], self._sizes[kind]
                self._task_logs.pop(kind, None)
        return b""

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the current state as snapshot records, which are produced lazily."""
        queues = [(kind, tuple(queue)) for kind, queue in self._queues.items()]
        header: list[tuple[Any, ...]] = [("outbox", self._last_number)] if self._last_number else []
        header += [("task log", *each) for each in self._task_logs.items()]
        return chain(header, (("task", kind, *each) for kind, queue in queues for each in queue))

    def load(self, record: tuple[Any, ...]) -> None:
        """Add one record of ``capture``."""
        if record[0] == "outbox":
            (self._last_number,) = record[1:]
        elif record[0] == "task log":
            self._task_logs[record[1]] = record[2]
        else:
            self._append(record[1], Entry(*record[2:]))

    @property
    def is_unused(self) -> bool:
        """Whether no task was ever enqueued."""
        return not self._last_number


def watch_query(kinds: tuple[str, ...]) -> bytes:
    """Build the watch for tasks of these kinds. Its response lists (kind, origin, entries)."""
    return to_bytes((OUTBOX_WATCH, kinds))


def assignment_command(kind: str, number: int, task_log: str) -> bytes:
    """Build the command that assigns a kind to a task log, unless it is assigned already.

    Its result is the kind's task log, or None if the kind's first task is no longer ``number``.
    """
    return to_bytes((OUTBOX_ASSIGNMENT, (kind, number, task_log)))


def removal_command(kind: str, number: int) -> bytes:
    """Build the command that removes the tasks of a kind up to a sequence number."""
    return to_bytes((OUTBOX_REMOVAL, (kind, number)))
