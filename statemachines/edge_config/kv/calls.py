"""Encoding and decoding for ``KvClient``, as plain functions without I/O.

A ``*_command`` or ``*_query`` function raises ``KvError`` for a request that is too large to send.
"""

from __future__ import annotations

from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import Fields
from statemachines.common.quota import QUOTA_EXCEEDED_PREFIX
from statemachines.common.requests import AnswerInvalid, request, unpack_response
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, FORMAT_ANY_KEY
from statemachines.edge_config.kv import requests, types
from statemachines.edge_config.kv.keys import key_to_text, text_to_key
from statemachines.edge_config.kv.ranges import Row
from statemachines.edge_config.kv.requests import Condition, DeleteOp, Op, PutOp, RangeOp, TxnOp
from statemachines.edge_config.kv.types import (
    Compare,
    CompareTarget,
    DeleteRange,
    DeleteResult,
    Event,
    KeyValue,
    KvError,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Result,
    TxnResult,
)

_REQUEST_OVERHEAD_BYTES_MAX = 256 * 1024  # what keys and framing may add to the values of a request

_ERROR_TYPES_BY_PREFIX: tuple[tuple[str, type[KvError]], ...] = (
    ("future revision: ", types.FutureRevision),
    (requests.LEASE_EXISTS_ERROR, types.LeaseExists),
    ("lease too long", types.LeaseTooLong),
    (fmt.EMPTY_KEY_ERROR, types.KeyMissing),
    (requests.KEY_NOT_FOUND_ERROR, types.KeyNotFound),
    (requests.DUPLICATE_KEY_ERROR, types.DuplicateKey),
    ("too many operations", types.TooManyOperations),
    ("key too long", types.RequestTooLarge),
    (requests.REQUEST_TOO_LARGE_ERROR, types.RequestTooLarge),
    (requests.RESULT_TOO_LARGE_ERROR, types.ResponseTooLarge),
    (requests.VALUE_PROVIDED_ERROR, types.ValueProvided),
    (requests.LEASE_PROVIDED_ERROR, types.LeaseProvided),
    (QUOTA_EXCEEDED_PREFIX, types.QuotaExceeded),
    ("too many leases", types.QuotaExceeded),
    ("too many keys on one lease", types.QuotaExceeded),
    ("an edge cannot do this", types.ReadOnlyEdge),
    ("this edge has a part only", types.OutOfScope),
)


# --- requests -------------------------------------------------------------------------------------


def encode(kind: int, *fields: object) -> bytes:
    """Encode a request; see ``kv.requests`` for the fields of each kind."""
    data = request(FORMAT_ANY_KEY, kind, *fields)
    if len(data) > DEFAULT_LIMITS.request_bytes_max + _REQUEST_OVERHEAD_BYTES_MAX:
        raise decode_failure(requests.request_too_large_error(DEFAULT_LIMITS))
    return data


def write_command(operation: Operation) -> bytes:
    """Build the command for any operation. ``decode_result`` decodes its response."""
    return encode(requests.WRITE, to_op(operation))


def read_query(operation: Operation) -> bytes:
    """Build the query for an operation without changes. ``decode_result`` decodes its response."""
    return encode(requests.READ, to_op(operation))


def changes_query(
    key: bytes, end: bytes, after: int, skip: int = 0, kind: int = requests.CHANGES
) -> bytes:
    """Build the query or watch for events. ``decode_changes`` decodes its response."""
    return encode(kind, key_to_text(key), key_to_text(end), max(after, 0), skip)


def to_op(operation: Operation) -> Op:
    """Convert an operation to its wire form."""
    if isinstance(operation, Put):
        flags = operation.prev_kv, operation.ignore_value, operation.ignore_lease
        key = key_to_text(operation.key)
        return PutOp(requests.PUT, key, operation.value, operation.lease, *flags)
    if isinstance(operation, Range):
        return to_range_op(operation)
    if isinstance(operation, DeleteRange):
        key, end = key_to_text(operation.key), key_to_text(operation.end)
        return DeleteOp(requests.DELETE, key, end, operation.prev_kv)
    limit = DEFAULT_LIMITS.operations_max
    if max(map(len, (operation.compare, operation.success, operation.failure))) > limit:
        # A replica cannot even decode a much longer list.
        raise types.TooManyOperations(f"too many operations: the limit is {limit}")
    return TxnOp(
        requests.TXN,
        tuple(map(_to_condition, operation.compare)),
        tuple(map(to_op, operation.success)),
        tuple(map(to_op, operation.failure)),
    )


def to_range_op(read: Range) -> RangeOp:
    """Convert a range to its wire form."""
    return RangeOp(
        requests.RANGE,
        key_to_text(read.key),
        key_to_text(read.end),
        read.limit,
        read.revision,
        read.sort_order,
        read.sort_target,
        read.keys_only,
        read.count_only,
        read.min_mod_revision,
        read.max_mod_revision,
        read.min_create_revision,
        read.max_create_revision,
    )


def _to_condition(compare: Compare) -> Condition:
    # As in etcd, an operand that does not suit the target counts as unset.
    operand = compare.operand
    if isinstance(operand, bytes) != (compare.target == CompareTarget.VALUE):
        operand = 0 if isinstance(operand, bytes) else b""
    key, end = key_to_text(compare.key), key_to_text(compare.end)
    return Condition(key, end, compare.target, compare.result, operand)


# --- responses ------------------------------------------------------------------------------------


def decode(data: bytes, count: int) -> Fields:
    """Return the ``count`` fields of a response."""
    return unpack_response(data, count, FORMAT, "the configuration store")


def decode_result(data: bytes) -> Result:
    """Decode the response to ``write_command`` or ``read_query``."""
    return to_result(decode(data, 2)[1])


def to_result(fields: Any) -> Result:
    """Convert a result from its wire form."""
    match fields:
        case (requests.PUT, revision, previous):
            return PutResult(revision, None if previous is None else to_key_value(previous))
        case (requests.RANGE, revision, rows, more, count):
            return RangeResult(revision, tuple(map(to_key_value, rows)), more, count)
        case (requests.DELETE, revision, count, rows):
            return DeleteResult(revision, count, tuple(map(to_key_value, rows)))
        case (requests.TXN, revision, succeeded, results):
            return TxnResult(revision, succeeded, tuple(map(to_result, results)))
    raise AnswerInvalid("invalid response: expected the result of an operation")


def decode_changes(data: bytes) -> tuple[types.Changes, int]:
    """Decode one page of events, and its ``skip``. Unless that is 0, the last revision is cut."""
    revision, through, rows, skip = decode(data, 4)
    events = tuple(
        Event(
            kv := to_key_value(row),
            None if previous is None else to_key_value(previous),
            not kv.version,
        )
        if row[1] is not None
        else types.LargeEvent(KeyValue(text_to_key(row[0]), b"", *row[2:]), None, not row[4])
        for row, previous in rows
    )
    return types.Changes(through, events, max(revision, 1)), skip


def to_key_value(row: Row) -> KeyValue:
    """Convert a row from its wire form."""
    return KeyValue(text_to_key(row[0]), *row[1:])


def decode_failure(failure: CommandFailed) -> CommandFailed:
    """Return the ``KvError`` that matches a failure's message, or else the failure itself."""
    text = str(failure)
    if (compaction_info := fmt.parse_compacted_error(text)) is not None:
        return types.KeyCompacted(text, compaction_info[1])
    if text.startswith("lease ") and text.endswith(" has ended"):
        return types.LeaseNotFound(text)
    if text.startswith("malformed: unknown format"):
        return types.UpgradeNeeded(
            "this edge's copy is from release 0.5.0 or earlier, and cannot serve the etcd API:"
            " let the edge reconnect to its cluster"
        )
    for prefix, error in _ERROR_TYPES_BY_PREFIX:
        if text.startswith(prefix):
            return error(text)
    if type(failure) is CommandFailed and "not in the scope of this edge" in text:
        return types.OutOfScope(text)
    return KvError(text) if text.startswith("malformed: ") else failure
