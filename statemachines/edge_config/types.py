"""The requests, results and errors of the configuration store, as Python types."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Literal

from paxos.core.state_machine import CommandFailed

# The errors are this module's to raise, so programs find them here.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.edge_config import format as form
from statemachines.edge_config.format import (
    BYTES,
)
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded


class RevisionCompacted(CommandFailed):
    """The revision asked for is no longer kept. Read the present state and go on from there.

    Attributes:
        revision: The revision that is gone.
        oldest: The oldest revision that can be read or watched from.
        restored: Whether it is from before the cluster was restored from a backup. Changes that
            came after the backup are not in it: read everything anew.
    """

    def __init__(self, revision: int, oldest: int, begins: int = 0) -> None:
        super().__init__(str(form.compacted(revision, oldest, begins)))
        self.revision = revision
        self.oldest = oldest
        self.restored = revision < begins


class RevisionInFuture(CommandFailed):
    """The revision asked for has not come yet, or not to the node that answered.

    Attributes:
        revision: The revision asked for.
        present: The present revision of the node that answered.
    """

    def __init__(self, revision: int, present: int) -> None:
        super().__init__(str(form.future_revision(revision, present)))
        self.revision = revision
        self.present = present


# --- what requests are made of --------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Put:
    """Write a value. In a transaction, and an entry of an import.

    With a ``lease`` the key is deleted when that ends; without one, 0, it stays.
    """

    key: str
    value: bytes
    content_type: str = BYTES
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete a key, if it is there."""

    key: str


@dataclass(frozen=True, slots=True)
class Get:
    """Read a key as the operations before it in the transaction left it."""

    key: str


Operation = Put | Delete | Get


FIELDS = {
    "value": form.VALUE,
    "revision": form.REVISION,
    "created": form.CREATED,
    "version": form.VERSION,
}

COMPARISONS = {"==": form.EQUAL, "!=": form.NOT_EQUAL, "<": form.LESS, ">": form.GREATER}


@dataclass(frozen=True, slots=True)
class Condition:
    """What must hold of a key before a transaction changes anything.

    Attributes:
        key: The key.
        field: "value" (bytes, None for an absent key), "revision" (of its last change), "created"
            (the revision at which it came to be) or "version" (how often it was written since);
            the last three are 0 for an absent key.
        comparison: "==", "!=", "<" or ">". The last two never hold for an absent value.
        operand: What the field is compared with.
    """

    key: str
    field: str
    comparison: str
    operand: bytes | int | None


# --- what answers are made of ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key that is there.

    Attributes:
        key: The key.
        value: Its value.
        content_type: Its value's content type.
        create_revision: The revision at which it came to be.
        mod_revision: The revision of its last change.
        version: How often it was written since it came to be, from 1.
        time: Replicated time of its last change, microseconds since the Unix epoch.
    """

    key: str
    value: bytes
    content_type: str
    create_revision: int
    mod_revision: int
    version: int
    time: int

    def json(self) -> Any:
        """Return the value read as JSON; raises ValueError if it is none."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True)
class KeySummary:
    """A key that is there, without its value; ``size`` is the value's length in bytes."""

    key: str
    size: int
    content_type: str
    create_revision: int
    mod_revision: int
    version: int
    time: int


@dataclass(frozen=True, slots=True)
class Event:
    """One change of one key. The value of a "delete" is None; several may share a revision."""

    type: Literal["put", "delete"]
    key: str
    value: bytes | None
    content_type: str
    revision: int
    create_revision: int
    version: int
    time: int


# ``slot`` in all of these is the log slot the answer reflects (reads) or was decided in (commands).


@dataclass(frozen=True, slots=True)
class PutResult:
    """The revision the put made."""

    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """Whether the key was there, and the revision the deletion made (or the present one)."""

    revision: int
    deleted: bool
    slot: int = 0

    def __bool__(self) -> bool:
        """Return whether the key existed."""
        return self.deleted


@dataclass(frozen=True, slots=True)
class CompareAndSetResult:
    """Whether the value was set; if not, ``current`` is the key as it is, None if absent."""

    succeeded: bool
    revision: int
    current: KeyValue | None
    slot: int = 0

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """Whether the conditions held, and what the operations of the branch that ran gave.

    ``results`` has one entry per operation: True for a Put, whether the key was there for a
    Delete, a KeyValue or None for a Get. ``revision`` is the one the transaction made, or the
    present one if it changed nothing.
    """

    succeeded: bool
    revision: int
    results: tuple[KeyValue | bool | None, ...]
    slot: int = 0

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded


@dataclass(frozen=True, slots=True)
class RetentionResult:
    """The oldest revision that can be read after a compaction or a change of policy."""

    oldest_revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class GetResult:
    """The key at ``revision``, or None if it was not there.

    ``age`` is that of a read with ``max_age``, in seconds and at most.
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
    """Keys in order, as they were at ``revision``.

    More may follow if ``next_key`` is not None, even when this page is empty: ask again with
    ``start=next_key`` and ``revision=revision``. ``age`` is as in ``GetResult``.
    """

    items: tuple[KeyValue, ...]
    revision: int
    next_key: str | None
    slot: int = 0
    age: float | None = None


@dataclass(frozen=True, slots=True)
class SummaryPage:
    """As ``Page``, without the values."""

    items: tuple[KeySummary, ...]
    revision: int
    next_key: str | None
    slot: int = 0
    age: float | None = None


@dataclass(frozen=True, slots=True)
class HistoryPage:
    """Kept changes of one key, oldest first; ask again with ``after=next_after`` unless None."""

    events: tuple[Event, ...]
    revision: int
    next_after: int | None
    slot: int = 0


@dataclass(frozen=True, slots=True)
class Stats:
    """The configuration in numbers.

    Attributes:
        revision: The present revision.
        oldest_revision: The oldest that can be read, and watched from.
        keys: Keys that are there.
        versions: Versions kept, deletions among them.
        keep_revisions: The retention policy.
        slot: The log slot this reflects.
    """

    revision: int
    oldest_revision: int
    keys: int
    versions: int
    keep_revisions: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All events after the revision asked from, up to and including ``revision``.

    Empty if none of them matched. Going on with ``after=revision`` misses and repeats nothing.
    """

    events: tuple[Event, ...]
    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class ImportResult:
    """How much an import wrote; ``revision`` and ``slot`` are those of its last transaction."""

    entries: int
    transactions: int
    revision: int
    slot: int = 0
