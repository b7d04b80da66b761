"""Building and validating the commands and queries of the configuration store."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NoReturn

from paxos.core.state_machine import CommandFailed
from paxos.input.json_document import json_text, parse_json
from paxos.input.text import InputInvalid

# The errors are this module's to raise, so programs find them here.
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
"""Values in one transaction of an import, unless a single value is longer: half a batch."""


# --- commands -------------------------------------------------------------------------------------


def put_command(
    key: str, value: bytes, content_type: str = BYTES, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Write a value. A value of type application/json must be JSON (RFC 8259, in UTF-8).

    Raises:
        RequestInvalid: The key, value or content type is not allowed.
    """
    _check_key(key, limits)
    if content_type != BYTES or type(value) is not bytes or len(value) > limits.value_bytes_max:
        _check_typed_value(value, content_type, limits)  # the usual case is decided above
    return request(FORMAT, form.PUT, key, value, content_type)


def delete_command(key: str, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> bytes:
    """Delete a key; it is no error if it is absent."""
    _check_key(key, limits)
    return _bytes(form.DELETE, key)


def compare_and_set_command(
    key: str,
    expected: int | bytes | None,
    value: bytes,
    content_type: str = BYTES,
    limits: EdgeConfigLimits = DEFAULT_LIMITS,
) -> bytes:
    """Write a value if the key is as expected.

    Args:
        key: The key.
        expected: An integer is the revision of its last change (0: absent), bytes are its value,
            None means absent.
        value: The new value.
        content_type: Its type.
        limits: Bounds of the state machine.

    Raises:
        RequestInvalid: Something in it is not allowed.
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
    """Run ``then`` if all conditions hold, else ``otherwise``; in order, at one revision.

    Raises:
        RequestInvalid: Something in it is not allowed, or a branch changes a key twice.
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
    """Forget what only reads and watches from before ``revision`` need."""
    check(form.check_count, revision, "the revision")
    return _bytes(form.COMPACT, revision)


def retain_command(revisions: int) -> bytes:
    """Keep the last ``revisions`` revisions from now on (and one version per key, always)."""
    check(form.check_count, revisions, "the number of revisions", 1)
    return _bytes(form.RETAIN, revisions)


def import_parts(
    entries: Iterable[Put], limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> Iterator[list[Put]]:
    """Cut entries into what goes into one transaction each.

    Raises:
        RequestInvalid: A key came before.
    """
    seen: set[str] = set()
    pending: list[Put] = []
    size = 0
    for entry in entries:
        if entry.key in seen:
            raise RequestInvalid(f"the import holds a key twice: {entry.key}")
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
    """Yield (number of entries, command) for entries cut into transactions of bounded size.

    Raises:
        RequestInvalid: An entry is not allowed or its key came before.
    """
    for part in import_parts(entries, limits):
        yield len(part), transaction_command((), part, (), limits)


def json_value(document: object) -> bytes:
    """Return a document as JSON in UTF-8: compact, members in order of their names.

    Numbers of a document that ``paxos.input.json_document.parse_json`` read keep their digits.

    Raises:
        RequestInvalid: It is not JSON (RFC 8259 has no NaN and no infinity).
    """
    try:
        return json_text(document).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestInvalid(f"the value is not JSON: {error}") from None


# --- queries --------------------------------------------------------------------------------------


def get_query(
    key: str, revision: int | None = None, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Read one key, now or as it was at a kept revision."""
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
    """Read the keys that begin with ``prefix`` and lie in [start, stop), in order.

    Args:
        prefix: What a key can begin with; end it with a slash to keep to a subtree.
        start: The first key to look at; a page's ``next_key``.
        stop: The first key not to look at.
        limit: At most so many; pages are bounded by the state machine's own limits too.
        revision: Read as of this revision instead of now.
        keys_only: Leave out the values; the answer is a ``SummaryPage``.
        limits: Bounds of the state machine.

    Raises:
        RequestInvalid: Something in it is not allowed.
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
    """Read the kept changes of one key after a revision, oldest first."""
    _check_key(key, limits)
    check(form.check_count, after, "the revision")
    if limit is None:
        limit = limits.answer_items_max
    check(form.check_count, limit, "the limit", 1)
    return _bytes(form.HISTORY, key, after, limit)


def stats_query() -> bytes:
    """Ask for the configuration in numbers."""
    return _bytes(form.STATS)


def watch_query(
    pattern: str, after: int, exact: bool = False, limits: EdgeConfigLimits = DEFAULT_LIMITS
) -> bytes:
    """Wait for changes after a revision, of a prefix or (``exact``) of one key."""
    if exact:
        _check_key(pattern, limits)
    else:
        _check_prefix(pattern, limits)
    check(form.check_count, after, "the revision")
    return _bytes(form.WATCH, pattern, exact, after)


# --- how the above is written and checked ---------------------------------------------------------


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
    """Check a list; what is wrong with one item of it is told with the item's key."""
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
    """Check a value and its type; only here is JSON parsed, once, instead of on every replica."""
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
"""Made once: ``json.loads`` would make one for each value."""


def _condition_fields(condition: Condition) -> tuple[object, ...]:
    field = FIELDS.get(condition.field)
    if field is None:
        raise RequestInvalid(f"unknown field {condition.field!r}: one of {', '.join(FIELDS)}")
    comparison = COMPARISONS.get(condition.comparison)
    if comparison is None:
        known = " ".join(COMPARISONS)
        raise RequestInvalid(f"unknown comparison {condition.comparison!r}: one of {known}")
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
