"""A reference model of etcd's key-value semantics, for the simulator and the model test.

The model keeps a full copy of the keyspace for every revision, and scans it for every request. It
shares only the request and result types with the configuration store. It has no size limits, and
no clock: the caller decides when a lease ends.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator
from copy import copy
from dataclasses import replace
from itertools import combinations, product

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.kv.types import Operation, Result

Keyspace = dict[bytes, kv.KeyValue]

SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
COMPARE_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
COMPARISONS = (operator.eq, operator.gt, operator.lt, operator.ne)
"""These three are indexed by the numbers of etcd's enums."""
SORT_DESCENDING = 2

ABSENT_ENTRY = kv.KeyValue(b"", b"", 0, 0, 0, 0)


class Rejected(Exception):
    """A request must fail. If several ``errors`` apply, the store may report any of them."""

    def __init__(self, *errors: type[CommandFailed]) -> None:
        super().__init__(" or ".join(error.__name__ for error in errors))
        self.errors = errors


def range_contains(start: bytes, end: bytes, key: bytes) -> bool:
    """Return whether a range contains ``key``. No end means one key, and a zero byte no bound."""
    return start <= key and (end == b"\0" or key < end) if end else key == start


class KvModel:
    """The keys, their history and the leases.

    Attributes:
        states: The keyspace at each revision. The states are never modified.
        changed: The versions that each revision wrote, in order. A deletion has version 0.
        compacted: The highest revision passed to ``compact``.
        oldest: The revision after which all events are retained.
        leases: The IDs of the live leases.
    """

    def __init__(self) -> None:
        self.states: list[Keyspace] = [{}]
        self.changed: list[list[kv.KeyValue]] = [[]]
        self.compacted = -1
        self.oldest = 0
        self.leases: set[int] = set()

    @property
    def revision(self) -> int:
        """The revision that etcd's clients see. An empty store is at revision 1."""
        return max(1, len(self.states) - 1)

    def snapshot(self) -> KvModel:
        """Return a copy that later requests do not change."""
        other = copy(self)
        other.states, other.changed, other.leases = [*self.states], [*self.changed], {*self.leases}
        return other

    def attached_keys(self, lease: int) -> list[bytes]:
        """Return the keys of a lease, in order."""
        return sorted(key for key, each in self.states[-1].items() if each.lease == lease)

    def run(self, request: Operation, *, is_native: bool = False) -> Result:
        """Apply a request. A native write to an empty store gets revision 1 instead of 2.

        Raises:
            Rejected: The request must fail. Nothing has changed.
        """
        errors = [*_validation_errors(request)]
        errors += [
            error
            for leaf in self._leaf_operations(request)
            for error in self._precondition_errors(leaf)
        ]
        if errors:
            raise Rejected(*errors)
        pending = _PendingState(self, len(self.states) if is_native else self.revision + 1)
        result = pending.run(request)
        if pending.changed:
            if not is_native:
                self.reserve_first_revision()
            self._commit(pending.state, pending.changed)
        return result

    def reserve_first_revision(self) -> None:
        """Leave revision 1 empty, unless a native write has taken it."""
        if len(self.states) == 1:
            self._commit({}, [])

    def revoke_lease(self, lease: int) -> None:
        """End a lease, and delete its keys at one revision."""
        self.leases.remove(lease)
        if keys := self.attached_keys(lease):
            kept = {key: each for key, each in self.states[-1].items() if key not in keys}
            self._commit(kept, [kv.KeyValue(key, mod_revision=len(self.states)) for key in keys])

    def compact(self, revision: int) -> None:
        """Forget the states before ``revision``. The events of ``revision`` remain.

        Raises:
            Rejected: The revision is in the future, or has been compacted.
        """
        if revision > self.revision:
            raise Rejected(kv.FutureRevision)
        if revision <= self.compacted or revision < self.oldest:
            raise Rejected(kv.KeyCompacted)
        self.compacted, self.oldest = revision, max(self.oldest, revision - 1)

    def events(self, start: bytes, end: bytes, after: int, through: int) -> list[kv.Event]:
        """Return the events of a key range in the revisions (after, through]."""
        return [
            kv.Event(each, self.states[revision - 1].get(each.key), not each.version)
            for revision in range(after + 1, min(through + 1, len(self.states)))
            for each in self.changed[revision]
            if range_contains(start, end, each.key)
        ]

    def select_branch(self, txn: kv.Txn) -> tuple[bool, Iterable[Operation]]:
        """Evaluate the comparisons. Nested ones also see the state before the transaction."""
        succeeded = all(map(self._evaluate_compare, txn.compare))
        return succeeded, txn.success if succeeded else txn.failure

    def _commit(self, state: Keyspace, changed: list[kv.KeyValue]) -> None:
        self.states.append(state)
        self.changed.append(changed)

    def _evaluate_compare(self, compare: kv.Compare) -> bool:
        field = COMPARE_FIELDS[compare.target]
        found = _entries_in_range(self.states[-1], compare.key, compare.end)
        if not found and field == "value":
            return False
        comparator = COMPARISONS[compare.result]
        return all(
            comparator(getattr(each, field), compare.operand) for each in found or [ABSENT_ENTRY]
        )

    def _leaf_operations(self, request: Operation) -> Iterator[Operation]:
        """Yield the operations that a request would execute."""
        if isinstance(request, kv.Txn):
            for operation in self.select_branch(request)[1]:
                yield from self._leaf_operations(operation)
        else:
            yield request

    def _precondition_errors(self, leaf: Operation) -> Iterator[type[kv.KvError]]:
        if isinstance(leaf, kv.Put):
            if leaf.lease and leaf.lease not in self.leases:
                yield kv.LeaseNotFound
            if (leaf.ignore_value or leaf.ignore_lease) and leaf.key not in self.states[-1]:
                yield kv.KeyNotFound
        elif isinstance(leaf, kv.Range):
            if leaf.revision > self.revision:
                yield kv.FutureRevision
            if 0 < leaf.revision < max(self.compacted, self.oldest):
                yield kv.KeyCompacted


class _PendingState:
    """The keyspace during one request. Each operation sees the writes before it."""

    def __init__(self, model: KvModel, next_revision: int) -> None:
        self.state = dict(model.states[-1])
        self.changed: list[kv.KeyValue] = []
        self.next_revision = next_revision
        self._model = model

    @property
    def _revision(self) -> int:
        return self.next_revision if self.changed else self._model.revision

    def run(self, request: Operation) -> Result:
        if isinstance(request, kv.Txn):
            succeeded, operations = self._model.select_branch(request)
            results = tuple(map(self.run, operations))
            return kv.TxnResult(self._revision, succeeded, results)
        if isinstance(request, kv.Range):
            states = self._model.states
            historical_state = states[min(request.revision, len(states) - 1)]
            return read(
                historical_state if request.revision > 0 else self.state, request, self._revision
            )
        return self._put(request) if isinstance(request, kv.Put) else self._delete(request)

    def _put(self, put: kv.Put) -> kv.PutResult:
        before = self.state.get(put.key, ABSENT_ENTRY)
        self.state[put.key] = kv.KeyValue(
            put.key,
            before.value if put.ignore_value else put.value,
            before.create_revision or self.next_revision,
            self.next_revision,
            before.version + 1,
            before.lease if put.ignore_lease else put.lease,
        )
        self.changed.append(self.state[put.key])
        return kv.PutResult(self._revision, before if put.prev_kv and before.version else None)

    def _delete(self, delete: kv.DeleteRange) -> kv.DeleteResult:
        found = _entries_in_range(self.state, delete.key, delete.end)
        for each in found:
            del self.state[each.key]
            self.changed.append(kv.KeyValue(each.key, mod_revision=self.next_revision))
        return kv.DeleteResult(self._revision, len(found), tuple(found) if delete.prev_kv else ())


def read(state: Keyspace, request: kv.Range, revision: int) -> kv.RangeResult:
    """Run a range request on one state. ``count`` ignores the limit and the filters."""
    found = _entries_in_range(state, request.key, request.end)
    if request.count_only:
        return kv.RangeResult(revision, (), False, len(found))
    kept = [
        each
        for each in found
        if _is_revision_in_range(
            request.min_mod_revision, each.mod_revision, request.max_mod_revision
        )
        and _is_revision_in_range(
            request.min_create_revision, each.create_revision, request.max_create_revision
        )
    ]
    field = operator.attrgetter(SORT_FIELDS[request.sort_target])
    kept.sort(key=field, reverse=request.sort_order == SORT_DESCENDING)  # ties stay in key order
    page = kept[: request.limit] if request.limit > 0 else kept
    kvs = tuple(replace(each, value=b"") if request.keys_only else each for each in page)
    return kv.RangeResult(revision, kvs, len(page) < len(kept), len(found))


def _is_revision_in_range(low: int, revision: int, high: int) -> bool:
    return low <= revision <= (high or revision)


def _entries_in_range(state: Keyspace, start: bytes, end: bytes) -> list[kv.KeyValue]:
    return [state[key] for key in sorted(state) if range_contains(start, end, key)]


def _validation_errors(request: Operation) -> Iterator[type[kv.KvError]]:
    """Yield the errors that do not depend on the state. Both branches are checked."""
    if isinstance(request, kv.Txn):
        yield from (kv.KeyMissing for compare in request.compare if not compare.key)
        for operations in (request.success, request.failure):
            for operation in operations:
                yield from _validation_errors(operation)
            for first, second in combinations(operations, 2):
                # etcd lets a nested transaction delete what an earlier nested one has put.
                both_are_txns = isinstance(first, kv.Txn) and isinstance(second, kv.Txn)
                for a, b in product(_collect_writes(first), _collect_writes(second)):
                    if _writes_conflict(b, a) or (_writes_conflict(a, b) and not both_are_txns):
                        yield kv.DuplicateKey
        return
    if not request.key:
        yield kv.KeyMissing
    if isinstance(request, kv.Put) and request.ignore_value and request.value:
        yield kv.ValueProvided
    if isinstance(request, kv.Put) and request.ignore_lease and request.lease:
        yield kv.LeaseProvided


def _collect_writes(request: Operation) -> list[kv.Put | kv.DeleteRange]:
    if isinstance(request, kv.Txn):
        return [
            write
            for each in (*request.success, *request.failure)
            for write in _collect_writes(each)
        ]
    return [] if isinstance(request, kv.Range) else [request]


def _writes_conflict(write: kv.Put | kv.DeleteRange, other: kv.Put | kv.DeleteRange) -> bool:
    """Return whether ``write`` is a put of a key that ``other`` changes. Deletions may overlap."""
    end = other.end if isinstance(other, kv.DeleteRange) else b""
    return isinstance(write, kv.Put) and range_contains(other.key, end, write.key)
