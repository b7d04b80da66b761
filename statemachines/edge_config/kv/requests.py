"""The wire format of the requests with etcd's semantics, and their validation.

Every request starts with ``FORMAT_ANY_KEY``, and every response with ``FORMAT``::

    WRITE, operation                       -> revision, result
    COMPACT, revision                      -> revision
    GRANT, seconds, lease or 0             -> revision, lease, seconds
    REVOKE, lease                          -> revision
    KEEP_ALIVE, lease                      -> revision, seconds or 0
    TIME_TO_LIVE, lease, with keys         -> revision, seconds left or -1, seconds granted, keys
    LIST_LEASES, only the caller's         -> revision, leases

    READ, transaction without changes      -> revision, result
    PAGE, range, with rows                 -> revision, rows, count, matches, next key or nil
    CHANGES, key, end, after, skip         -> revision, through, events, skip
    BRIEF_CHANGES, key, end, after, skip   -> the same, with nil for each large value
    STATUS                                 -> revision, oldest, state bytes

The first group are commands: time to live needs the clock, and a listing needs the caller's name.
The others are queries, and CHANGES is also a watch. Its ``skip`` counts the events of the revision
after ``through`` that have been sent, and is 0 unless a response ends inside that revision.

An operation is one of the named tuples below. Keys are text; see ``kv.keys``. A row is (key, value,
created, revision, version, lease), and an event is (row, previous row or nil). The results are::

    RANGE, revision, rows, more, count          PUT, revision, previous row or nil
    DELETE, revision, count, previous rows      TXN, revision, succeeded, results
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import Fields, expect_fields, fail_malformed
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.enums import CompareResult, CompareTarget, SortOrder, SortTarget

WRITE: Final = 21
COMPACT: Final = 22
GRANT: Final = 23
REVOKE: Final = 24
KEEP_ALIVE: Final = 25
TIME_TO_LIVE: Final = 26
LIST_LEASES: Final = 27
COMMAND_KINDS: Final = range(WRITE, LIST_LEASES + 1)

READ: Final = 30
PAGE: Final = 31
CHANGES: Final = 32
STATUS: Final = 33
BRIEF_CHANGES: Final = 34
QUERY_KINDS: Final = range(READ, BRIEF_CHANGES + 1)
WATCH_KINDS: Final = (CHANGES, BRIEF_CHANGES)

RANGE: Final = 0
PUT: Final = 1
DELETE: Final = 2
TXN: Final = 3

NESTED_OPERATIONS_MAX: Final = 5000
"""The number of conditions and operations in a transaction, including all nested ones."""

# The beginnings of the error texts by which the client chooses an exception class.
DUPLICATE_KEY_ERROR: Final = "the transaction changes a key twice"
KEY_NOT_FOUND_ERROR: Final = "key not found"
LEASE_EXISTS_ERROR: Final = "lease exists"
LEASE_PROVIDED_ERROR: Final = "a put cannot both set and keep the lease"
VALUE_PROVIDED_ERROR: Final = "a put cannot both set and keep the value"
REQUEST_TOO_LARGE_ERROR: Final = "request too large"
RESULT_TOO_LARGE_ERROR: Final = "the request covers too much"

Span = tuple[str, str | None]
"""The keys from a start up to an exclusive stop. A stop of None is unbounded."""


class RangeOp(NamedTuple):
    """A ``Range`` with text keys."""

    kind: int
    key: str
    end: str
    limit: int
    revision: int
    sort_order: int
    sort_target: int
    keys_only: bool
    count_only: bool
    min_mod_revision: int
    max_mod_revision: int
    min_create_revision: int
    max_create_revision: int


class PutOp(NamedTuple):
    """A ``Put`` with a text key."""

    kind: int
    key: str
    value: bytes
    lease: int
    prev_kv: bool
    ignore_value: bool
    ignore_lease: bool


class DeleteOp(NamedTuple):
    """A ``DeleteRange`` with text keys."""

    kind: int
    key: str
    end: str
    prev_kv: bool


class Condition(NamedTuple):
    """A ``Compare`` with text keys."""

    key: str
    end: str
    target: int
    result: int
    operand: Any


class TxnOp(NamedTuple):
    """A ``Txn`` with text keys."""

    kind: int
    compare: Sequence[Condition]
    success: Sequence[Op]
    failure: Sequence[Op]


Op = RangeOp | PutOp | DeleteOp | TxnOp

_RANGE_FIELD_TYPES = (int, str, str, int, int, int, int, bool, bool, int, int, int, int)
_PUT_FIELD_TYPES = (int, str, bytes, int, bool, bool, bool)
_DELETE_FIELD_TYPES = (int, str, str, bool)
_TXN_FIELD_TYPES = (int, tuple, tuple, tuple)


def to_span(key: str, end: str) -> Span:
    """Return the span that a key and an end select in etcd's notation."""
    return key, None if end == "\0" else end or key + "\0"


def span_contains(span: Span, key: str) -> bool:
    """Return whether a key is in a span."""
    return span[0] <= key and (span[1] is None or key < span[1])


def parse_arguments(fields: Fields, *types: type) -> Fields:
    """Validate the types of the fields that follow a request's format and kind, and return them."""
    expect_fields(fields, 2 + len(types))
    if tuple(map(type, fields[2:])) != types:
        fail_malformed("a field has the wrong type")
    return fields[2:]


def parse_operation(fields: Fields, limits: EdgeConfigLimits) -> Op:
    """Validate an operation with both branches of every transaction, regardless of the state."""
    operation = _OperationParser(limits).parse(fields, limits.operations_max)
    if isinstance(operation, TxnOp):
        _write_set(operation)
    return operation


def parse_read_query(fields: Fields, limits: EdgeConfigLimits) -> Op:
    """Validate a READ query, and return its operation."""
    operation = parse_operation(parse_arguments(fields, tuple)[0], limits)
    if has_writes(operation):
        fail_malformed("a query cannot change keys")
    return operation


def parse_page_query(fields: Fields, limits: EdgeConfigLimits) -> tuple[RangeOp, bool]:
    """Validate a PAGE query, and return its range and whether it asks for rows."""
    request, include_rows = parse_arguments(fields, tuple, bool)
    operation = parse_operation(request, limits)
    if not isinstance(operation, RangeOp):
        fail_malformed("unknown operation")
    return operation, include_rows


def parse_changes_query(fields: Fields, limits: EdgeConfigLimits) -> tuple[Span, int, int]:
    """Validate a CHANGES query, and return its span, ``after`` and ``skip``."""
    key, end, after, skip = parse_arguments(fields, str, str, int, int)
    _check_span(key, end, limits)
    fmt.check_count(after, "the revision")
    fmt.check_count(skip, "the number")
    return to_span(key, end), after, skip


def query_spans(fields: Fields, limits: EdgeConfigLimits) -> Iterator[Span]:
    """Validate one of the ``QUERY_KINDS``, and yield every span that it could read."""
    limits = fmt.any_key_limits(limits)
    if fields[1] in WATCH_KINDS:
        yield parse_changes_query(fields, limits)[0]
    elif fields[1] != STATUS:
        request = (
            parse_read_query(fields, limits)
            if fields[1] == READ
            else parse_page_query(fields, limits)[0]
        )
        yield from (
            to_span(p.key, p.end) for p in flatten_operation(request) if not isinstance(p, PutOp)
        )


def flatten_operation(operation: Op) -> Iterator[Condition | RangeOp | PutOp | DeleteOp]:
    """Yield every condition and basic operation in any branch of an operation."""
    pending = [operation]
    while pending:
        each = pending.pop()
        if isinstance(each, TxnOp):
            yield from each.compare
            pending += reversed((*each.success, *each.failure))
        else:
            yield each


def has_writes(operation: Op) -> bool:
    """Return whether any branch of an operation has a put or a deletion."""
    return any(isinstance(part, PutOp | DeleteOp) for part in flatten_operation(operation))


def _check_span(key: str, end: str, limits: EdgeConfigLimits) -> None:
    # The end of a prefix is escaped if it is not UTF-8, and can then be longer than the prefix.
    if len(end) > 2 * limits.any_key_length_max:
        fmt.check_key(end, limits)
    if not 0 < len(key) <= limits.any_key_length_max:
        fmt.check_key(key, limits)


class _OperationParser:
    """Validates one request, and adds up its operations and bytes."""

    def __init__(self, limits: EdgeConfigLimits) -> None:
        self._limits = limits
        self._operation_count = 0
        self._value_bytes = 0

    def parse(self, fields: Any, operations_max: int) -> Op:
        types = tuple(map(type, fields)) if type(fields) is tuple else ()
        if types == _PUT_FIELD_TYPES and fields[0] == PUT:
            return self._check_put(PutOp(*fields))
        if types == _RANGE_FIELD_TYPES and fields[0] == RANGE:
            read = RangeOp(*fields)
            _check_span(read.key, read.end, self._limits)
            if not 0 <= read.sort_order < len(SortOrder):
                fail_malformed("unknown sort order")
            if not 0 <= read.sort_target < len(SortTarget):
                fail_malformed("unknown sort target")
            return read
        if types == _DELETE_FIELD_TYPES and fields[0] == DELETE:
            _check_span(fields[1], fields[2], self._limits)
            return DeleteOp(*fields)
        if types == _TXN_FIELD_TYPES and fields[0] == TXN:
            return self._parse_transaction(fields, operations_max)
        fail_malformed("unknown operation")

    def _parse_transaction(self, fields: Fields, operations_max: int) -> TxnOp:
        _, compare, success, failure = fields
        # As in etcd, a nested transaction may have only what its parent left of the limit.
        remaining = operations_max - max(map(len, fields[1:]))
        if remaining < 0:
            raise CommandFailed(f"too many operations: the limit is {self._limits.operations_max}")
        self._operation_count += sum(map(len, fields[1:]))
        if self._operation_count > NESTED_OPERATIONS_MAX:
            raise CommandFailed(f"too many operations: the limit is {NESTED_OPERATIONS_MAX}")
        return TxnOp(
            TXN,
            [self._parse_condition(each) for each in compare],
            [self.parse(each, remaining) for each in success],
            [self.parse(each, remaining) for each in failure],
        )

    def _parse_condition(self, fields: Any) -> Condition:
        types = tuple(map(type, fields)) if type(fields) is tuple else ()
        if types[:-1] != (str, str, int, int):
            fail_malformed("a field has the wrong type")
        condition = Condition(*fields)
        _check_span(condition.key, condition.end, self._limits)
        if not 0 <= condition.target < len(CompareTarget):
            fail_malformed("unknown field")
        if not 0 <= condition.result < len(CompareResult):
            fail_malformed("unknown comparison")
        if types[-1] is not (bytes if condition.target == CompareTarget.VALUE else int):
            fail_malformed("a field has the wrong type")
        if types[-1] is bytes:
            self._charge_value_bytes(condition.operand)
        return condition

    def _check_put(self, put: PutOp) -> PutOp:
        _check_span(put.key, "", self._limits)
        if put.ignore_value and put.value:
            raise CommandFailed(VALUE_PROVIDED_ERROR)
        if put.ignore_lease and put.lease:
            raise CommandFailed(LEASE_PROVIDED_ERROR)
        self._charge_value_bytes(put.value)
        return put

    def _charge_value_bytes(self, value: bytes) -> None:
        self._value_bytes += len(value)
        if self._value_bytes > self._limits.request_bytes_max:
            raise request_too_large_error(self._limits)


def request_too_large_error(limits: EdgeConfigLimits) -> CommandFailed:
    """Return the error for a request above ``request_bytes_max``."""
    return CommandFailed(
        f"{REQUEST_TOO_LARGE_ERROR}: the limit is {limits.request_bytes_max} bytes"
    )


def _write_set(operation: Op) -> tuple[set[str], list[Span]]:
    """Return the keys that an operation could put and the spans that it could delete.

    Raises:
        CommandFailed: A branch puts a key twice, or puts a key that it deletes.
    """
    if isinstance(operation, TxnOp):
        success_puts, success_deletions = _branch_write_set(operation.success)
        failure_puts, failure_deletions = _branch_write_set(operation.failure)
        return success_puts | failure_puts, success_deletions + failure_deletions
    if isinstance(operation, DeleteOp):
        return set(), [to_span(operation.key, operation.end)]
    return {operation.key} if isinstance(operation, PutOp) else set(), []


def _branch_write_set(branch: Sequence[Op]) -> tuple[set[str], list[Span]]:
    # Like etcd, this lets a nested transaction delete a key that an earlier nested one puts. Every
    # other deletion is checked against all puts: the branch's own puts go first, then its nested
    # transactions from last to first, then its own deletions.
    order = {DELETE: 0, TXN: 1, PUT: 2, RANGE: 2}
    puts: set[str] = set()
    sorted_keys: list[str] = []
    deletions: list[Span] = []
    for operation in sorted(branch, key=lambda each: order[each.kind])[::-1]:
        new_puts, new_deletions = _write_set(operation)
        if new_deletions and len(sorted_keys) < len(puts):
            sorted_keys = sorted(puts)
        if not puts.isdisjoint(new_puts) or any(
            _has_key_in_span(sorted_keys, s) for s in new_deletions
        ):
            raise CommandFailed(DUPLICATE_KEY_ERROR)
        puts |= new_puts
        deletions += new_deletions
    return puts, deletions


def _has_key_in_span(sorted_keys: Sequence[str], span: Span) -> bool:
    start, stop = span
    index = bisect_left(sorted_keys, start)
    return index < len(sorted_keys) and (stop is None or sorted_keys[index] < stop)
