"""Transactions, which are planned completely before the store changes.

Planning computes the result and the list of changes against an overlay. Every error is therefore
raised before the first change, and reads of old revisions never meet a staged version.
"""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import Fields
from statemachines.common.quota import ENTRY_BYTES
from statemachines.edge_config import format as form
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import ranges, requests
from statemachines.edge_config.kv.ranges import Reader, Row
from statemachines.edge_config.kv.requests import (
    KEY_NOT_FOUND,
    RESULT_TOO_LARGE,
    Condition,
    DeleteOp,
    Op,
    PutOp,
    RangeOp,
    Span,
    TxnOp,
    span_of,
)
from statemachines.edge_config.kv.types import CompareTarget
from statemachines.edge_config.mvcc import CONTENT_TYPE

_COMPARED = (4, 2, 3, 1, 5)  # the index in a row of each ``CompareTarget``
_OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)  # by ``CompareResult``
_ABSENT: Row = ("", b"", 0, 0, 0, 0)


class _Branch(NamedTuple):
    """The branch of a transaction that its conditions have selected."""

    succeeded: bool
    steps: Sequence[_Step]


_Step = RangeOp | PutOp | DeleteOp | _Branch


class Plan:
    """The result and the changes of one operation. Creating a plan does not change the store.

    Attributes:
        result: The result; see ``kv.requests``.
        growth: The number of bytes that the changes add to the state. It may be negative.

    Raises:
        CommandFailed: The operation cannot run, or exceeds a limit.
    """

    def __init__(self, operation: Op, reader: Reader, limits: EdgeConfigLimits) -> None:
        self._reader = reader
        self._limits = limits
        self._begins = max(reader.store.revision, 1)
        self._changes: list[tuple[str, bytes | None, str, int]] = []  # key, value, type, lease
        self._written: dict[str, Row] = {}
        self._deleted: set[str] = set()
        self._attached: Counter[int] = Counter()  # the change in each lease's number of keys
        self._bytes = 0
        self.growth = 0
        if isinstance(operation, PutOp):
            self._check_lease(operation.lease)  # etcd reports this first, except in a transaction
        selected = self._select(operation)
        basic = list(_basic_steps(selected))
        for step in basic:
            if isinstance(step, PutOp):
                self._check_put(step)
        for step in basic:
            if isinstance(step, RangeOp):
                reader.check_revision(step.revision)
        self.result = self._run(selected)
        bound = limits.lease_keys_max
        for lease, more in self._attached.items():
            if lease and more > 0 and reader.leases.count(lease) + more > bound:
                raise CommandFailed(f"too many keys on one lease: the limit is {bound}")

    def stage(self, at: Stamp) -> None:
        """Stage the changes in the store, and update the lease table."""
        store, leases, time = self._reader.store, self._reader.leases, at.calendar
        for key, value, content_type, lease in self._changes:
            if lease:
                leases.tie(key, lease, at.caller)
            elif key in leases.lease_of:
                leases.untie(key)
            if value is None:
                store.stage(key, None, "", time)
            else:
                store.stage_any(key, value, content_type, time, lease)

    # --- conditions and validation ----------------------------------------------------------------

    def _select(self, operation: Op) -> _Step:
        if not isinstance(operation, TxnOp):
            return operation
        succeeded = all(map(self._holds, operation.compare))
        branch = operation.success if succeeded else operation.failure
        return _Branch(succeeded, [self._select(each) for each in branch])

    def _holds(self, condition: Condition) -> bool:
        rows = self._rows(span_of(condition.key, condition.end))
        if condition.target == CompareTarget.VALUE:
            if not rows:
                return False
            self._spend(len(rows) * (len(condition.operand) // ranges.STEP_BYTES))
        field, compare = _COMPARED[condition.target], _OPERATORS[condition.result]
        return all(compare(row[field], condition.operand) for row in rows or (_ABSENT,))

    def _check_put(self, put: PutOp) -> None:
        if (put.ignore_value or put.ignore_lease) and self._reader.store.live(put.key) is None:
            raise CommandFailed(f"{KEY_NOT_FOUND}: a put cannot keep its value or lease")
        self._check_lease(put.lease)

    def _check_lease(self, lease: int) -> None:
        if lease and lease not in self._reader.leases:
            raise form.lease_ended(lease)

    def _spend(self, steps: int) -> None:
        self._reader.steps += steps
        if self._reader.steps > self._limits.steps_max:
            most = self._limits.steps_max
            raise CommandFailed(
                f"{RESULT_TOO_LARGE}: one request can scan {most} keys or delete {most // 2};"
                " use smaller ranges"
            )

    def _returned(self, rows: Sequence[Row]) -> Sequence[Row]:
        self._bytes += sum(map(ranges.row_bytes, rows))
        if self._bytes > self._limits.result_bytes_max:
            raise result_too_large(self._limits)
        return rows

    # --- operations -------------------------------------------------------------------------------

    @property
    def _revision(self) -> int:
        return self._begins + bool(self._changes)

    def _rows(self, span: Span, revision: int = 0) -> list[Row]:
        """Return the keys of a span, in order. The current revision includes planned changes."""
        reader, steps_max = self._reader, self._limits.steps_max
        deleted, written = (self._deleted, self._written) if revision <= 0 else (set(), {})
        rows = []
        for key, version in reader.scan(span, revision):
            if reader.steps > steps_max:
                break
            if version is not None and key not in deleted and key not in written:
                rows.append(reader.row(version))
        self._spend(len(written) // 8)  # the test below is much cheaper than a step
        start, stop = span
        own = [row for key, row in written.items() if start <= key and (stop is None or key < stop)]
        return sorted(rows + own) if own else rows

    def _run(self, step: _Step) -> Fields:
        if isinstance(step, PutOp):
            return self._put(step)
        if isinstance(step, RangeOp):
            return self._range(step)
        if isinstance(step, DeleteOp):
            return self._delete(step)
        results = [self._run(each) for each in step.steps]
        return requests.TXN, self._revision, step.succeeded, results

    def _range(self, read: RangeOp) -> Fields:
        rows = self._rows(span_of(read.key, read.end), read.revision)
        matches = [] if read.count_only else [r for r in rows if ranges.passes(read, r[2], r[3])]
        self._spend(ranges.sorting_steps(read, matches))
        kept = self._returned(ranges.arranged(read, matches))
        return requests.RANGE, self._revision, kept, len(kept) < len(matches), len(rows)

    def _put(self, put: PutOp) -> Fields:
        # Validation guarantees that no earlier operation has changed this key.
        key, revision = put.key, self._begins + 1
        present = self._reader.store.live(key)
        before = _ABSENT if present is None else self._reader.row(present)
        _, old_value, created, _, count, old_lease = before
        if put.ignore_value and present is not None:
            value, content_type = old_value, present[CONTENT_TYPE]
        else:
            value, content_type = put.value, _content_type(put.value)
        lease = old_lease if put.ignore_lease else put.lease
        self._changes.append((key, value, content_type, lease))
        self._written[key] = key, value, created or revision, revision, count + 1, lease
        if lease != old_lease:
            self._attached[lease] += 1
            self._attached[old_lease] -= 1
        self.growth += len(value) + (ENTRY_BYTES + len(key) if present is None else -len(old_value))
        previous = self._returned([before])[0] if put.prev_kv and present is not None else None
        return requests.PUT, revision, previous

    def _delete(self, delete: DeleteOp) -> Fields:
        rows = self._rows(span_of(delete.key, delete.end))
        self._spend(len(rows))
        previous = self._returned(rows) if delete.prev_kv else ()
        for key, value, _, _, _, lease in rows:
            self._changes.append((key, None, "", 0))
            self._deleted.add(key)
            self._written.pop(key, None)
            self.growth -= ENTRY_BYTES + len(key) + len(value)
            if lease:
                self._attached[lease] -= 1
        return requests.DELETE, self._revision, len(rows), previous


def result_too_large(limits: EdgeConfigLimits) -> CommandFailed:
    """Return the error for a result above ``result_bytes_max``."""
    return CommandFailed(
        f"{RESULT_TOO_LARGE}: its result would exceed {limits.result_bytes_max} bytes; ask for"
        " fewer keys or no previous values"
    )


def _basic_steps(step: _Step) -> Iterator[RangeOp | PutOp | DeleteOp]:
    if isinstance(step, _Branch):
        for each in step.steps:
            yield from _basic_steps(each)
    else:
        yield step


def _content_type(value: bytes) -> str:
    try:
        value.decode()
    except UnicodeDecodeError:
        return form.BYTES
    return form.TEXT
