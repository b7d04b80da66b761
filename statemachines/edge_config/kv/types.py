"""The requests, results and errors of ``KvClient``. Names and enum numbers are those of etcd.

A request selects keys with ``key`` and ``end``. An empty ``end`` selects only ``key``, a single
zero byte selects all keys from ``key`` on, and any other ``end`` selects ``[key, end)``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.kv.enums import CompareResult as CompareResult
from statemachines.edge_config.kv.enums import CompareTarget as CompareTarget
from statemachines.edge_config.kv.enums import SortOrder as SortOrder
from statemachines.edge_config.kv.enums import SortTarget as SortTarget

# --- requests -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Range:
    """A read. For the limit, the revision and the four filters, 0 means none."""

    key: bytes
    end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: int = 0
    sort_target: int = 0
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


@dataclass(frozen=True, slots=True)
class Put:
    """A write. ``ignore_value`` and ``ignore_lease`` keep that field of an existing key."""

    key: bytes
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


@dataclass(frozen=True, slots=True)
class DeleteRange:
    """A deletion of all selected keys, at one revision."""

    key: bytes
    end: bytes = b""
    prev_kv: bool = False


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition that must hold for every selected key.

    If no key exists, a comparison of the value is false, and the other fields count as 0.
    ``operand`` is bytes for the value, and an integer otherwise.
    """

    key: bytes
    end: bytes = b""
    target: int = 0
    result: int = 0
    operand: int | bytes = 0


@dataclass(frozen=True, slots=True)
class Txn:
    """A transaction. All conditions, including nested ones, see the state before its changes."""

    compare: Sequence[Compare] = ()
    success: Sequence[Operation] = ()
    failure: Sequence[Operation] = ()


Operation = Range | Put | DeleteRange | Txn


# --- results --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class KeyValue:
    """One version of a key. In the event of a deletion, only key and ``mod_revision`` are set."""

    key: bytes
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0


@dataclass(frozen=True, slots=True)
class RangeResult:
    """The result of a ``Range``.

    Attributes:
        revision: The store's current revision, even for a read at an older one.
        kvs: The keys that pass the filters, up to the limit.
        more: Whether the limit omitted any key.
        count: The number of keys in the range, regardless of the limit and the filters.
    """

    revision: int
    kvs: tuple[KeyValue, ...]
    more: bool
    count: int


@dataclass(frozen=True, slots=True)
class PutResult:
    """The result of a ``Put``. ``prev_kv`` is set if it was requested and the key existed."""

    revision: int
    prev_kv: KeyValue | None


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The result of a ``DeleteRange``. ``deleted`` is the number of keys."""

    revision: int
    deleted: int
    prev_kvs: tuple[KeyValue, ...]


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The result of a ``Txn``, with one entry per operation of the branch that ran."""

    revision: int
    succeeded: bool
    results: tuple[Result, ...]


Result = RangeResult | PutResult | DeleteResult | TxnResult


@dataclass(frozen=True, slots=True)
class Event:
    """A change to one key. ``prev_kv`` is None if the key did not exist before."""

    kv: KeyValue
    prev_kv: KeyValue | None
    deleted: bool


@dataclass(frozen=True, slots=True)
class LargeEvent(Event):
    """An event without its value and ``prev_kv``, which a brief response has omitted."""


@dataclass(frozen=True, slots=True)
class Changes:
    """All events in a range of keys after the requested revision, up to ``through``.

    ``revision`` is the store's current revision. If it is greater than ``through``, more events may
    already exist.
    """

    through: int
    events: tuple[Event, ...]
    revision: int


@dataclass(frozen=True, slots=True)
class Status:
    """The state of the store.

    Attributes:
        revision: The current revision.
        oldest: The lowest revision after which ``KvClient.changes`` can start.
        state_bytes: The size of all current keys, as charged against the quota.
        slot: The log slot that this status reflects.
    """

    revision: int
    oldest: int
    state_bytes: int
    slot: int


# --- errors ---------------------------------------------------------------------------------------


class KvError(CommandFailed):
    """The store rejected a request, and changed nothing."""


class KeyCompacted(KvError):
    """The requested revision has been compacted.

    Attributes:
        oldest: The lowest revision at which the request can succeed. For ``KvClient.changes``, it
            is the first revision whose events are retained: etcd's ``compact_revision``.
    """

    def __init__(self, message: str = "", oldest: int = 0) -> None:
        super().__init__(message)
        self.oldest = oldest


class FutureRevision(KvError):
    """The requested revision does not exist yet."""


class LeaseNotFound(KvError):
    """The lease has ended or never existed."""


class LeaseExists(KvError):
    """The chosen lease ID is in use."""


class LeaseTooLong(KvError):
    """The requested TTL exceeds the limit."""


class KeyMissing(KvError):
    """The request has an empty key."""


class KeyNotFound(KvError):
    """A put keeps the value or the lease of a key that does not exist."""


class DuplicateKey(KvError):
    """A branch of a transaction could change one key twice."""


class TooManyOperations(KvError):
    """A transaction has too many conditions or operations."""


class RequestTooLarge(KvError):
    """The request, or one of its keys, exceeds the size limit."""


class ResponseTooLarge(KvError):
    """The request would return, scan or delete too much in one step. Split its range."""


class ValueProvided(KvError):
    """A put has both a value and ``ignore_value``."""


class LeaseProvided(KvError):
    """A put has both a lease and ``ignore_lease``."""


class QuotaExceeded(KvError):
    """The store has reached its limit of bytes, of leases, or of keys on one lease."""


class ReadOnlyEdge(KvError):
    """An edge serves only reads and watches."""


class OutOfScope(KvError):
    """The edge does not replicate all requested keys."""


class UpgradeNeeded(KvError):
    """The edge's copy has only paths, until the edge next reaches its cluster."""
