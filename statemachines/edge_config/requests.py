"""Building and validating the commands and queries of the configuration store."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NoReturn

from paxos.core.state_machine import CommandFailed
from paxos.input.json_document import json_text, parse_json
from paxos.input.text import InputInvalid

# Re-exported, so that callers can import these errors from this module.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.common.requests import (
    check,
    request,
)
from statemachines.edge_config import format as form
from statemachines.edge_config.format import (
    BYTES,
    DEFAULT_LIMITS,
    FORMAT,
    JSON,
    EdgeConfigLimits,
)
from statemachines.edge_config.keys import key_fault, prefix_fault
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded
from statemachines.edge_config.types import (
    COMPARISONS,
    FIELDS,
    Condition,
    Delete,
    Get,
    Operation,
    Put,
)

IMPORT_BYTES_MAX = 512 * 1024
"""The maximum total size of the values in one import transaction.

The limit is half the size of a log batch. A single larger value is sent alone.
"""


# --- commands -------------------------------------------------------------------------------------


def put_command(
    key: str, value: bytes, content_type: str = BYTES, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Build a put command. A value of type application/json must be valid JSON (RFC 8259, UTF-8).

    Raises:
        RequestInvalid: The key, value or content type is invalid.
    """
    _check_key(key, limits)
    if content_type != BYTES or type(value) is not bytes or len(value) > limits.value_bytes_max:
        _check_typed_value(value, content_type, limits)  # skipped in the common case
    return request(FORMAT, form.PUT, key, value, content_type)


def delete_command(key: str, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> bytes:
    """Build a delete command. Deleting an absent key is not an error."""
    _check_key(key, limits)
    return _bytes(form.DELETE, key)


def compare_and_set_command(
    key: str,
    expected: int | bytes | None,
    value: bytes,
    content_type: str = BYTES,
    limits: EdgeConfigLimits = DEFAULT_LIMITS,
) -> bytes:
    """Build a command that writes a value only if the key is in the expected state.

    Args:
        key: The key.
        expected: The expected revision of the last modification (an integer, 0 for an absent key),
            the expected value (bytes), or None for an absent key.
        value: The new value.
        content_type: The content type of the new value.
        limits: The state machine's limits.

    Raises:
        RequestInvalid: An argument is invalid.
    """
    _check_key(key, limits)
    field = form.REVISION if type(expected) is int else form.VALUE
    check(form.check_operand, field, expected, limits)
    _check_typed_value(value, content_type, limits)
    return _bytes(form.COMPARE_AND_SET, key, field, expected, value, content_type)


def transaction_command(
    conditions: Sequence[Condition],
    then: Sequence[Operation],
    otherwise: Sequence[Operation] = (),
    limits: EdgeConfigLimits = DEFAULT_LIMITS,
) -> bytes:
    """Build a transaction that runs ``then`` if all conditions are true, else ``otherwise``.

    The operations run in order and share one revision.

    Raises:
        RequestInvalid: A condition or operation is invalid, or a branch changes a key twice.
    """
    packed = tuple(_condition_fields(condition) for condition in conditions)
    branches = [tuple(map(_operation_fields, branch)) for branch in (then, otherwise)]
    _check_each(form.check_conditions, packed, 0, limits)
    for branch in branches:
        _check_each(form.check_operations, branch, 1, limits)
    for operation in (*then, *otherwise):
        if isinstance(operation, Put) and operation.content_type == JSON:
            try:
                _check_typed_value(operation.value, JSON, limits)
            except RequestInvalid as error:
                raise RequestInvalid(f"{operation.key}: {error}") from None
    return _bytes(form.TRANSACTION, packed, *branches)


def compact_command(revision: int) -> bytes:
    """Build the command that discards history before ``revision``."""
    check(form.check_count, revision, "the revision")
    return _bytes(form.COMPACT, revision)


def retain_command(revisions: int) -> bytes:
    """Build the command that sets how many revisions to retain. Current values are always kept."""
    check(form.check_count, revisions, "the number of revisions", 1)
    return _bytes(form.RETAIN, revisions)


def import_parts(
    entries: Iterable[Put], limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> Iterator[list[Put]]:
    """Split entries into lists that each fit into one transaction.

    Raises:
        RequestInvalid: A key occurs twice.
    """
    seen: set[str] = set()
    pending: list[Put] = []
    size = 0
    for entry in entries:
        if entry.key in seen:
            raise RequestInvalid(f"duplicate key in the import: {entry.key}")
        seen.add(entry.key)
        full = len(pending) == limits.operations_max
        if pending and (full or size + len(entry.value) > IMPORT_BYTES_MAX):
            yield pending
            pending, size = [], 0
        pending.append(entry)
        size += len(entry.value)
    if pending:
        yield pending


def import_commands(
    entries: Iterable[Put], limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> Iterator[tuple[int, bytes]]:
    """Split entries into transactions, and yield (number of entries, command) for each.

    Raises:
        RequestInvalid: An entry is invalid, or a key occurs twice.
    """
    for part in import_parts(entries, limits):
        yield len(part), transaction_command((), part, (), limits)


def json_value(document: object) -> bytes:
    """Encode a document as compact UTF-8 JSON with sorted keys.

    Numbers that were parsed by ``paxos.input.json_document.parse_json`` keep their exact digits.

    Raises:
        RequestInvalid: The document cannot be encoded. RFC 8259 does not allow NaN or infinity.
    """
    try:
        return json_text(document).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestInvalid(f"the value is not JSON: {error}") from None


# --- queries --------------------------------------------------------------------------------------


def get_query(
    key: str, revision: int | None = None, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Build the query for one key, at the current or a retained revision."""
    _check_key(key, limits)
    if revision is not None:
        _check_revision(revision)
    return request(FORMAT, form.GET, key, revision)


def range_query(
    prefix: str = "",
    *,
    start: str = "",
    stop: str | None = None,
    limit: int | None = None,
    revision: int | None = None,
    keys_only: bool = False,
    limits: EdgeConfigLimits = DEFAULT_LIMITS,
) -> bytes:
    """Build the query for the keys in [start, stop) that begin with ``prefix``, in order.

    Args:
        prefix: The key prefix. End it with a slash to select a subtree.
        start: The inclusive lower bound, such as the previous page's ``next_key``.
        stop: The exclusive upper bound.
        limit: The maximum number of keys. The state machine's page limits also apply.
        revision: The revision to read at, or None for the current revision.
        keys_only: Whether to omit the values. The response is then a ``SummaryPage``.
        limits: The state machine's limits.

    Raises:
        RequestInvalid: An argument is invalid.
    """
    _check_prefix(prefix, limits)
    for bound in (start, "" if stop is None else stop):
        check(form.check_pattern, bound, limits)
    if limit is None:
        limit = limits.answer_items_max
    check(form.check_count, limit, "the limit", 1)
    _check_revision(revision)
    return _bytes(form.RANGE, prefix, start, stop, limit, revision, keys_only)


def history_query(
    key: str,
    after: int = 0,
    limit: int | None = None,
    limits: EdgeConfigLimits = DEFAULT_LIMITS,
) -> bytes:
    """Build the query for a key's retained changes after a revision, oldest first."""
    _check_key(key, limits)
    check(form.check_count, after, "the revision")
    if limit is None:
        limit = limits.answer_items_max
    check(form.check_count, limit, "the limit", 1)
    return _bytes(form.HISTORY, key, after, limit)


def stats_query() -> bytes:
    """Build the query for the store's statistics."""
    return _bytes(form.STATS)


def watch_query(
    pattern: str, after: int, exact: bool = False, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Build a watch for changes after a revision, to a prefix or (if ``exact``) to one key."""
    if exact:
        _check_key(pattern, limits)
    else:
        _check_prefix(pattern, limits)
    check(form.check_count, after, "the revision")
    return _bytes(form.WATCH, pattern, exact, after)


# --- validation and encoding ----------------------------------------------------------------------


def _check_key(key: str, limits: EdgeConfigLimits) -> None:
    try:
        form.check_key(key, limits)
    except CommandFailed:
        raise RequestInvalid(key_fault(key, limits)) from None


def _check_prefix(prefix: str, limits: EdgeConfigLimits) -> None:
    fault = prefix_fault(prefix, limits)
    if fault is not None:
        raise RequestInvalid(fault)


def _check_each(
    check: Callable[[tuple[Any, ...], EdgeConfigLimits], None],
    items: tuple[Any, ...],
    key_at: int,
    limits: EdgeConfigLimits,
) -> None:
    """Validate a list. If a single item is invalid, the error names that item's key."""
    try:
        check(items, limits)
    except CommandFailed as failure:
        for item in items:
            try:
                check((item,), limits)
            except CommandFailed as culprit:
                key = item[key_at]
                raise RequestInvalid(key_fault(key, limits) or f"{key}: {culprit}") from None
        raise RequestInvalid(str(failure)) from None


def _check_revision(revision: int | None) -> None:
    if revision is not None:
        check(form.check_count, revision, "the revision")


def _check_typed_value(value: bytes, content_type: str, limits: EdgeConfigLimits) -> None:
    """Validate a value and its content type. JSON is parsed once here, not on every replica."""
    check(form.check_value, value, limits)
    check(form.check_content_type, content_type, limits)
    if content_type != JSON:
        return
    try:
        _JSON_DECODER.decode(value.decode())
    except (ValueError, RecursionError):
        raise RequestInvalid(f"the value is not JSON: {_json_fault(value)}") from None


def _json_fault(value: bytes) -> str:
    try:
        parse_json(value)
    except InputInvalid as error:
        return str(error).replace("not JSON: ", "", 1)
    return "it must be in UTF-8, without a byte order mark"


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not allowed")


_JSON_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)
"""A shared decoder, because ``json.loads`` would create a new one for each value."""


def _condition_fields(condition: Condition) -> tuple[object, ...]:
    field = FIELDS.get(condition.field)
    if field is None:
        raise RequestInvalid(f"unknown field {condition.field!r}; use one of {', '.join(FIELDS)}")
    comparison = COMPARISONS.get(condition.comparison)
    if comparison is None:
        known = " ".join(COMPARISONS)
        raise RequestInvalid(f"unknown comparison {condition.comparison!r}; use one of {known}")
    return condition.key, field, comparison, condition.operand


def _operation_fields(operation: Operation) -> tuple[object, ...]:
    match operation:
        case Put():
            lease = (operation.lease,) if operation.lease else ()
            return form.PUT, operation.key, operation.value, operation.content_type, *lease
        case Delete():
            return form.DELETE, operation.key
        case Get():
            return form.GET, operation.key


def _bytes(kind: int, *fields: object) -> bytes:
    return request(FORMAT, kind, *fields)
