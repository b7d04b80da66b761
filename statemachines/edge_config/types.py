"""The requests, results and errors of the configuration store, as Python types."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Literal

from paxos.core.state_machine import CommandFailed

# Re-exported, so that callers can import these errors from this module.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import BYTES
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded


class RevisionCompacted(CommandFailed):
    """The requested revision has been compacted. Read the current state and continue from there.

    A node keeps compacted changes for the watches and paged reads that it serves: by default up to
    300 MiB in all, and 100,000 revisions for one key or prefix. An explicit compaction applies to
    those readers too. A watch whose keys have not changed resumes at any replica, even from a
    compacted revision. That needs at most 20,000 keys in its range, and at most 10,000 compacted
    deletions (1 MiB of keys) in the store since that revision.

    Attributes:
        revision: The requested revision.
        oldest: The oldest revision that can be read or watched from.
        restored: Whether the revision predates a restore from backup. Changes made after the backup
            was taken are lost, so read everything again.
    """

    def __init__(self, revision: int, oldest: int, begins: int = 0) -> None:
        super().__init__(str(fmt.compacted_error(revision, oldest, begins)))
        self.revision = revision
        self.oldest = oldest
        self.restored = revision < begins


class RevisionInFuture(CommandFailed):
    """The requested revision does not exist yet, at least on the node that responded.

    Attributes:
        revision: The requested revision.
        present: The current revision of the node that responded.
    """

    def __init__(self, revision: int, present: int) -> None:
        super().__init__(str(fmt.future_revision_error(revision, present)))
        self.revision = revision
        self.present = present


class KeysUnavailable(CommandFailed, RequestInvalid):
    """The request has a key that is not a path, and this edge's copy has only paths."""

    def __init__(self) -> None:
        super().__init__(
            "a key with a leading, trailing or double slash or a control character, and a value"
            " above 1 MiB, need a complete copy, and this edge's copy is from release 0.5.0 or"
            " earlier: let the edge reconnect to its cluster, or write a path like site-7/fps"
        )


# --- request types --------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Put:
    """A write, used as a transaction operation or as an import entry.

    If ``lease`` is not 0, the key is deleted when that lease ends.
    """

    key: str
    value: bytes
    content_type: str = BYTES
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Delete:
    """A transaction operation that deletes a key, if it exists."""

    key: str


@dataclass(frozen=True, slots=True)
class Get:
    """A transaction operation that reads a key. It sees earlier writes of the same transaction."""

    key: str


Operation = Put | Delete | Get


CONDITION_FIELDS = {
    "value": fmt.VALUE,
    "revision": fmt.REVISION,
    "created": fmt.CREATED,
    "version": fmt.VERSION,
}

COMPARISONS = {"==": fmt.EQUAL, "!=": fmt.NOT_EQUAL, "<": fmt.LESS, ">": fmt.GREATER}


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition on a key, which a transaction evaluates before it changes anything.

    Attributes:
        key: The key.
        field: "value" (bytes, or None for an absent key), "revision" (of the last modification),
            "created" (the revision at which the key was created) or "version" (the number of writes
            since then). "revision", "created" and "version" are 0 for an absent key.
        comparison: "==", "!=", "<" or ">". For the value of an absent key, "<" and ">" are always
            false.
        operand: The value to compare the field with.
    """

    key: str
    field: str
    comparison: str
    operand: bytes | int | None


# --- response types -------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class KeyValue:
    """An existing key with its value and metadata.

    Attributes:
        key: The key.
        value: The value.
        content_type: The content type of the value.
        create_revision: The revision at which the key was created.
        mod_revision: The revision of the last modification.
        version: The number of writes since the key was created, starting at 1.
        time: The cluster's time at the last modification, in microseconds since the Unix epoch.
    """

    key: str
    value: bytes
    content_type: str
    create_revision: int
    mod_revision: int
    version: int
    time: int

    def json(self) -> Any:
        """Parse the value as JSON. Raise ValueError if it is not valid JSON."""
        return json.loads(self.value)

    @property
    def pending(self) -> bool:
        """Whether this is a write that an edge has not uploaded yet."""
        return self.mod_revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class KeySummary:
    """An existing key without its value. ``size`` is the length of the value in bytes."""

    key: str
    size: int
    content_type: str
    create_revision: int
    mod_revision: int
    version: int
    time: int

    @property
    def pending(self) -> bool:
        """Whether this is a write that an edge has not uploaded yet."""
        return self.mod_revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class Event:
    """A change to one key. ``value`` is None for a "delete". Events may share a revision."""

    type: Literal["put", "delete"]
    key: str
    value: bytes | None
    content_type: str
    revision: int
    create_revision: int
    version: int
    time: int


# In all results, ``slot`` is the log slot that a read reflects, or in which a command was decided.


@dataclass(frozen=True, slots=True)
class PutResult:
    """The result of a put, with the revision that it created."""

    revision: int
    slot: int = 0

    @property
    def pending(self) -> bool:
        """Whether an edge has queued the write. The cluster may still find a conflict."""
        return self.revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The result of a delete. ``deleted`` is whether the key existed.

    ``revision`` is the revision of the deletion, or the current revision if the key did not exist.
    """

    revision: int
    deleted: bool
    slot: int = 0

    def __bool__(self) -> bool:
        """Return whether the key existed."""
        return self.deleted

    @property
    def pending(self) -> bool:
        """Whether an edge has queued the write. The cluster may still find a conflict."""
        return self.revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class CompareAndSetResult:
    """The result of a compare-and-set. ``succeeded`` is whether the value was written.

    After a failure, ``current`` is the key's current item, or None if the key does not exist.
    """

    succeeded: bool
    revision: int
    current: KeyValue | None
    slot: int = 0

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded

    @property
    def pending(self) -> bool:
        """Whether an edge has queued the write. The cluster may still find a conflict."""
        return self.revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """Whether the conditions were true, and the results of the branch that ran.

    ``results`` has one entry per operation: True for a ``Put``, whether the key existed for a
    ``Delete``, and a ``KeyValue`` or None for a ``Get``. ``revision`` is the revision that the
    transaction created, or the current revision if it changed nothing.
    """

    succeeded: bool
    revision: int
    results: tuple[KeyValue | bool | None, ...]
    slot: int = 0

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded

    @property
    def pending(self) -> bool:
        """Whether an edge has queued the write. The cluster may still find a conflict."""
        return self.revision >= fmt.PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class RetentionResult:
    """The oldest readable revision after a compaction or a change of the retention policy."""

    oldest_revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class GetResult:
    """The result of a read. ``item`` is None if the key did not exist at ``revision``.

    For a read with ``max_age``, ``age`` is the maximum staleness in seconds.
    """

    item: KeyValue | None
    revision: int
    slot: int = 0
    age: float | None = None

    def __bool__(self) -> bool:
        """Return whether the key exists."""
        return self.item is not None


@dataclass(frozen=True, slots=True)
class Page:
    """One page of keys at ``revision``, sorted.

    If ``next_key`` is not None, more keys may follow, even if this page is empty. Request the next
    page with ``start=next_key`` and ``revision=revision``. For a read with ``max_age``, ``age`` is
    the maximum staleness in seconds.
    """

    items: tuple[KeyValue, ...]
    revision: int
    next_key: str | None
    slot: int = 0
    age: float | None = None


@dataclass(frozen=True, slots=True)
class SummaryPage:
    """Like ``Page``, without the values."""

    items: tuple[KeySummary, ...]
    revision: int
    next_key: str | None
    slot: int = 0
    age: float | None = None


@dataclass(frozen=True, slots=True)
class HistoryPage:
    """One page of a key's retained changes, oldest first.

    If ``next_after`` is not None, request the next page with ``after=next_after``.
    """

    events: tuple[Event, ...]
    revision: int
    next_after: int | None
    slot: int = 0


@dataclass(frozen=True, slots=True)
class Stats:
    """Statistics of the configuration store.

    Attributes:
        revision: The current revision.
        oldest_revision: The oldest revision that can be read or watched from.
        keys: The number of existing keys.
        versions: The number of retained versions, including deletions.
        keep_revisions: The number of revisions to retain.
        slot: The log slot that these statistics reflect.
    """

    revision: int
    oldest_revision: int
    keys: int
    versions: int
    keep_revisions: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All matching events after the requested revision, up to and including ``revision``.

    ``events`` is empty if no change matched. Resuming with ``after=revision`` neither skips nor
    repeats an event.
    """

    events: tuple[Event, ...]
    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class ImportResult:
    """The totals of an import. ``revision`` and ``slot`` are those of its last transaction."""

    entries: int
    transactions: int
    revision: int
    slot: int = 0
