"""Transactions, which are planned completely before the store changes.

Planning computes the result and the list of changes against an overlay. Every error is therefore
raised before the first change, and reads of old revisions never meet a staged version.
"""

from __future__ import annotations

import operator
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import NamedTuple, cast

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import Fields
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import ranges, requests
from statemachines.edge_config.kv.enums import CompareTarget
from statemachines.edge_config.kv.ranges import RangeReader, Row
from statemachines.edge_config.kv.requests import (
    KEY_NOT_FOUND_ERROR,
    RESULT_TOO_LARGE_ERROR,
    Condition,
    DeleteOp,
    Op,
    PutOp,
    RangeOp,
    Span,
    TxnOp,
    to_span,
)
from statemachines.edge_config.mvcc import (
    CONTENT_TYPE,
    CREATE_REVISION,
    KEY,
    REVISION,
    VALUE,
    VERSION,
    Version,
    recorded_lease,
    version_bytes,
)

# By ``CompareTarget``, which ends with the lease.
_COMPARE_FIELDS = (VERSION, CREATE_REVISION, REVISION, VALUE)
_OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)  # by ``CompareResult``
_STEPS_PER_ROW = 2  # building and encoding a row
_LIST_SHIFTS_PER_STEP = 4096  # list items that an insertion shifts
_get_key = operator.itemgetter(KEY)
_ABSENT_ROW: Row = ("", b"", 0, 0, 0, 0)


class _Branch(NamedTuple):
    """The branch of a transaction that its conditions have selected."""

    succeeded: bool
    steps: Sequence[_PlanNode]


_PlanNode = RangeOp | PutOp | DeleteOp | _Branch


class TransactionPlan:
    """The result and the changes of one operation. Creating a plan does not change the store.

    Attributes:
        result: The result; see ``kv.requests``.

    Raises:
        CommandFailed: The operation cannot run, or exceeds a limit.
    """

    def __init__(self, operation: Op, reader: RangeReader, limits: EdgeConfigLimits) -> None:
        self._reader = reader
        self._limits = limits
        self._base_revision = max(reader.store.revision, 1)
        self._changes: list[Version | list[Version]] = []  # a write, or what a deletion removes
        self._pending_puts: dict[str, Version] = {}
        self._deleted_spans: list[Span] = []
        self._result_bytes = 0
        if isinstance(operation, PutOp):
            self._check_lease(operation.lease)  # etcd reports this first, except in a transaction
        root_node = self._select_branches(operation)
        leaf_operations = list(_leaf_operations(root_node))
        for node in leaf_operations:
            if isinstance(node, PutOp):
                self._check_put(node)
        for node in leaf_operations:
            if isinstance(node, RangeOp):
                reader.check_revision(node.revision)
        self.result = self._plan_node(root_node)
        self._check_lease_key_limit()

    def growth_bytes(self) -> int:
        """Return the number of bytes that the changes add to the state. It may be negative."""
        live = self._reader.store.live_version
        return sum(
            -sum(map(version_bytes, change))
            if isinstance(change, list)
            else version_bytes(change) - version_bytes(live(change[KEY]))
            for change in self._changes
        )

    def stage(self, at: Stamp) -> None:
        """Stage the changes in the store, and update the lease table."""
        store, leases, time = self._reader.store, self._reader.leases, at.calendar
        for change in self._changes:
            if isinstance(change, list):
                store.stage_deletions(map(_get_key, change), time)
                if leases.lease_by_key:
                    for key in filter(leases.lease_by_key.__contains__, map(_get_key, change)):
                        leases.detach(key)
                continue
            key, lease = change[KEY], recorded_lease(change)
            if lease:
                leases.attach(key, lease, at.caller)
            else:
                leases.detach(key)
            store.stage_any_key(key, change[VALUE], change[CONTENT_TYPE], time, lease)

    # --- conditions and validation ----------------------------------------------------------------

    def _select_branches(self, operation: Op) -> _PlanNode:
        if not isinstance(operation, TxnOp):
            return operation
        succeeded = all(map(self._evaluate_condition, operation.compare))
        branch = operation.success if succeeded else operation.failure
        return _Branch(succeeded, [self._select_branches(each) for each in branch])

    def _evaluate_condition(self, condition: Condition) -> bool:
        versions = self._read_versions(to_span(condition.key, condition.end))
        compare, target, operand = _OPERATORS[condition.result], condition.target, condition.operand
        if not versions:
            return target != CompareTarget.VALUE and compare(0, operand)
        if target == CompareTarget.VALUE:
            self._charge_steps(len(versions) * (len(operand) // ranges.COMPARED_BYTES_PER_STEP))
        compares_lease = target == CompareTarget.LEASE
        field = (
            self._reader.lease if compares_lease else operator.itemgetter(_COMPARE_FIELDS[target])
        )
        return all(map(compare, map(field, versions), repeat(operand)))

    def _check_put(self, put: PutOp) -> None:
        if (put.ignore_value or put.ignore_lease) and self._reader.store.live_version(
            put.key
        ) is None:
            raise CommandFailed(f"{KEY_NOT_FOUND_ERROR}: a put cannot keep its value or lease")
        self._check_lease(put.lease)

    def _check_lease(self, lease: int) -> None:
        if lease and lease not in self._reader.leases:
            raise fmt.lease_expired_error(lease)

    def _check_lease_key_limit(self) -> None:
        """Reject the plan if it leaves a lease with too many keys."""
        leases, limit = self._reader.leases, self._limits.lease_keys_max
        for lease, count in Counter(map(recorded_lease, self._pending_puts.values())).items():
            if not lease or leases.count(lease) + count <= limit:
                continue
            kept_keys = [key for key in leases.keys(lease) if key not in self._pending_puts]
            self._charge_steps(leases.count(lease) * (1 + len(self._deleted_spans)))
            for span in self._deleted_spans:
                kept_keys = [key for key in kept_keys if not requests.span_contains(span, key)]
            if len(kept_keys) + count > limit:
                raise CommandFailed(f"too many keys on one lease: the limit is {limit}")

    def _charge_steps(self, steps: int) -> None:
        self._reader.steps += steps
        if self._reader.steps > self._limits.steps_max:
            limit = self._limits.steps_max
            raise CommandFailed(
                f"{RESULT_TOO_LARGE_ERROR}: one request can scan {limit} keys or delete"
                f" {limit // 2};"
                " use smaller ranges"
            )

    def _charge_rows(self, rows: Sequence[Row]) -> Sequence[Row]:
        self._result_bytes += sum(map(ranges.row_size, rows))
        if self._result_bytes > self._limits.result_bytes_max:
            raise result_too_large_error(self._limits)
        return rows

    # --- operations -------------------------------------------------------------------------------

    @property
    def _revision(self) -> int:
        return self._base_revision + bool(self._changes)

    def _read_versions(self, span: Span, revision: int = 0) -> list[Version]:
        """Return the keys of a span, in order. The current revision includes planned changes."""
        versions: list[Version] = []
        for chunk, _ in self._reader.scan(span, revision):
            self._charge_steps(0)
            versions += chunk
        if revision > 0 or not self._changes:
            return versions
        # These loops cost much less than a step per change.
        self._charge_steps(len(self._pending_puts) // 8 + len(self._deleted_spans))
        for deleted_span in self._deleted_spans:
            del versions[_span_slice(versions, deleted_span)]
        for key, version in self._pending_puts.items():
            if requests.span_contains(span, key):
                versions[_span_slice(versions, to_span(key, ""))] = (version,)
                self._charge_steps(1 + len(versions) // _LIST_SHIFTS_PER_STEP)
        return versions

    def _plan_node(self, node: _PlanNode) -> Fields:
        if isinstance(node, PutOp):
            return self._plan_put(node)
        if isinstance(node, RangeOp):
            return self._plan_range(node)
        if isinstance(node, DeleteOp):
            return self._plan_delete(node)
        results = [self._plan_node(each) for each in node.steps]
        return requests.TXN, self._revision, node.succeeded, results

    def _plan_range(self, read: RangeOp) -> Fields:
        versions = self._read_versions(to_span(read.key, read.end), read.revision)
        matches = [] if read.count_only else ranges.filter_versions(read, versions)
        self._charge_steps(ranges.sort_cost(read, matches))
        self._charge_steps(
            _STEPS_PER_ROW * len(matches[: read.limit] if read.limit > 0 else matches)
        )
        rows = self._charge_rows(self._reader.rows(read, matches))
        return requests.RANGE, self._revision, rows, len(rows) < len(matches), len(versions)

    def _plan_put(self, put: PutOp) -> Fields:
        # Validation guarantees that no earlier operation has changed this key.
        key, revision = put.key, self._base_revision + 1
        current = self._reader.store.live_version(key)
        previous_row = _ABSENT_ROW if current is None else self._reader.row(current)
        _, old_value, created, _, count, old_lease = previous_row
        if put.ignore_value and current is not None:
            value, content_type = old_value, current[CONTENT_TYPE]
        else:
            value, content_type = put.value, detect_content_type(put.value)
        lease = old_lease if put.ignore_lease else put.lease
        fields = key, value, content_type, created or revision, revision, count + 1, 0, lease
        self._pending_puts[key] = version = cast(Version, fields)
        self._changes.append(version)
        previous = (
            self._charge_rows([previous_row])[0] if put.prev_kv and current is not None else None
        )
        return requests.PUT, revision, previous

    def _plan_delete(self, delete: DeleteOp) -> Fields:
        reader, span = self._reader, to_span(delete.key, delete.end)
        versions = self._read_versions(span)
        self._charge_steps(len(versions) * (1 + _STEPS_PER_ROW * delete.prev_kv))
        previous = self._charge_rows(list(map(reader.row, versions))) if delete.prev_kv else ()
        if versions:
            self._changes.append(versions)
            self._deleted_spans.append(span)
            for key in [key for key in self._pending_puts if requests.span_contains(span, key)]:
                del self._pending_puts[key]
            self._charge_steps(len(self._pending_puts) // 8)
        return requests.DELETE, self._revision, len(versions), previous


def result_too_large_error(limits: EdgeConfigLimits) -> CommandFailed:
    """Return the error for a result above ``result_bytes_max``."""
    return CommandFailed(
        f"{RESULT_TOO_LARGE_ERROR}: its result would exceed {limits.result_bytes_max} bytes;"
        " ask for"
        " fewer keys or no previous values"
    )


def _span_slice(versions: Sequence[Version], span: Span) -> slice:
    """Return the positions of a span among versions in key order."""
    start, stop = span
    end = None if stop is None else bisect_left(versions, stop, key=_get_key)
    return slice(bisect_left(versions, start, key=_get_key), end)


def _leaf_operations(node: _PlanNode) -> Iterator[RangeOp | PutOp | DeleteOp]:
    if isinstance(node, _Branch):
        for each in node.steps:
            yield from _leaf_operations(each)
    else:
        yield node


def detect_content_type(value: bytes) -> str:
    """Return the content type that a value of an etcd client is stored with."""
    try:
        value.decode()
    except UnicodeDecodeError:
        return fmt.BYTES
    return fmt.TEXT
