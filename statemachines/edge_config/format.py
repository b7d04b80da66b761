"""The wire format of the configuration store, and the validators that client and replica share.

For any input, a validator either accepts well-typed fields or raises ``CommandFailed`` with a
message that is identical on every replica. Validators do not read the store's state.

Every message is one msgpack array that starts with FORMAT. In a command or query, the kind
follows::

    PUT, key, value, content_type                                 -> revision
    DELETE, key                                                   -> revision, deleted
    COMPARE_AND_SET, key, field, expected, value, content_type    -> succeeded, revision, item
    TRANSACTION, conditions, operations, operations               -> succeeded, revision, results
    COMPACT, revision                                             -> oldest
    RETAIN, revisions                                             -> oldest
    GRANT, length                                                 -> revision, lease
    RENEW, lease                                                  -> revision
    REVOKE, lease                                                 -> revision, keys deleted
    ADD, key, digits                                              -> revision, digits of the sum
    GET, key, revision                                            -> revision, item
    RANGE, prefix, start, stop, limit, revision, keys_only        -> revision, items, next key
    INTERNAL_RANGE, and the fields of RANGE                       -> the same
    HISTORY, key, after, limit                                    -> revision, items, next after
    STATS                              -> revision, oldest, keys, versions, kept revisions
    WATCH, pattern, exact, after                                  -> next after, items
    LEASE, lease                                                  -> revision, length, keys
    CHANGES_SINCE, prefixes, after                                -> through, items
    DELETED_KEYS, prefixes, after                                 -> keys, or nil if unknown
    LIST_KEYS, prefix, start, limit, revision                     -> revision, names, next key
    DIGEST, prefix, start, stop, revision                         -> revision, digest, next key
    QUEUE_POSITION, key, prefix or nil         -> revision, keys ahead, predecessor, length

``statemachines.common.quota`` defines one more command and query, QUOTA.

CHANGES_SINCE returns all changes in ``(after, through]`` to keys that match one of the prefixes. As
a query it returns immediately; as a watch it waits for a change. NAMES returns (key, revision,
size) for each key. DIGEST returns a hash of the items that RANGE would return. At an edge, these
three queries exclude pending writes. In them, the prefix ``.schemas`` matches only that key and the
keys below it, so that permission to read the schemas is enough to replicate them.

INTERNAL_RANGE returns only the keys that contain ``INTERNAL_MARKER``, such as the reports of sites,
and does not scan the others. Edges, and nodes before release 2.0.0, reject it as unknown.

QUEUE_POSITION locates a key in its wait queue; see ``statemachines.edge_config.wait_queues``. The
number of keys ahead is nil if the key is absent. The length is that of a second queue, named by the
prefix.

A condition is (key, field, comparison, operand). An operation is (PUT, key, value, content_type)
with an optional lease ID, (DELETE, key) or (GET, key). A transaction returns one result per
operation: true for a put, whether the key existed for a delete, and an item for a get.

An item is nil for an absent key, or (key, value, content_type, created, revision, version, time). A
nil value marks a deletion. With keys_only, the value is replaced by its size.

A lease is an integer ID. Its length (TTL) is in microseconds, or nil once the lease has ended.
Without calendar time, the state machine rejects ADD and all lease commands as unknown.

The first field of a request selects one of three formats. Responses always start with 1.

1. Keys are paths. Queries hide all other keys. WATCH and SINCE answer "compacted" at a revision
   that is too large for one response.
2. A key is any non-empty text. WATCH and SINCE return a
   large revision in parts: a response then has a last field ``skip``, the number of items of the
   revision after ``through`` that have been sent, and the next request ends with that field.
   ``statemachines.edge_config.kv.requests`` defines further kinds.
3. Format 2 for the queries of edges. An item with a recorded lease has its ID as an eighth field.

A query whose format is the number 1 in msgpack's two-byte encoding has format 2. An edge's
incomplete copy reads it as format 1, so the same bytes work on every node.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import cache
from sys import intern
from typing import Final

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields

FORMAT: Final = 1
"""The first field of every response, and of a request whose keys are paths."""

FORMAT_ANY_KEY: Final = 2
"""The first field of a request that may name any non-empty key, and from which no key is hidden."""

FORMAT_WITH_LEASES: Final = 3
"""The first field of a query whose items include their leases."""

_COMPATIBLE_FORMAT = b"\xcc\x01"

PUT: Final = 1
DELETE: Final = 2
COMPARE_AND_SET: Final = 3
TRANSACTION: Final = 4
COMPACT: Final = 5
RETAIN: Final = 6
GET: Final = 7
RANGE: Final = 8
HISTORY: Final = 9
STATS: Final = 10
WATCH: Final = 11

GRANT: Final = 12
RENEW: Final = 13
REVOKE: Final = 14
LEASE: Final = 15
CHANGES_SINCE: Final = 16
LIST_KEYS: Final = 17
DIGEST: Final = 18
ADD: Final = 19

EDGE_STATUS: Final = 43
"""A query that only an edge supports; see ``statemachines.config_copy.machine``."""
QUEUE_POSITION: Final = 20
DELETED_KEYS: Final = 48
INTERNAL_RANGE: Final = 49

INTEGER_DIGITS_MAX: Final = 600
"""The maximum number of digits that ADD accepts.

Python's limit for converting text to ``int`` can be set as low as 640 digits. Staying below that
limit gives the same result on every replica.
"""

NOT_AN_INTEGER_ERROR: Final = f"holds no whole number of up to {INTEGER_DIGITS_MAX} digits"
_INTEGER_PATTERN: Final = re.compile(rb"\s*[-+]?[0-9]{1,%d}\s*" % INTEGER_DIGITS_MAX)

UNKNOWN_COMMAND_ERROR: Final = "malformed: unknown command"
"""The error for a command kind that is unknown, or not enabled at the current feature level."""

EMPTY_KEY_ERROR: Final = "bad key: it is empty"

VALUE: Final = 0
REVISION: Final = 1
CREATED: Final = 2
VERSION: Final = 3
"""Fields that a condition compares. An absent key has value nil, and 0 for the other three."""

EQUAL: Final = 0
NOT_EQUAL: Final = 1
LESS: Final = 2
GREATER: Final = 3
"""Comparison operators. LESS and GREATER are always false for the value of an absent key."""

PENDING_REVISION_BASE: Final = 2**62
"""The start of the range of provisional revisions. No real revision is ever this high.

An edge reports a pending write at this revision plus the write's sequence number.
"""

COUNT_MAX: Final = 2**63 - 1
"""The largest revision, count or limit that a field may hold."""

SCHEMAS_KEY: Final = ".schemas"
"""The key that lists the prefixes with a schema.

This key is rewritten on every schema change. Each schema is stored in ``.schemas/PREFIX``.
"""

SCHEMAS_NOT_COPIED_ERROR: Final = (
    f"{SCHEMAS_KEY!r} is not in the scope of this edge yet; it validates writes as it uploads them"
)

PUT_PREFIX: Final = b"\x95\x01\x01"
"""The first bytes of a put in format 1, as encoded by the built-in clients. The key follows."""

GUARDED_PUT_PREFIX: Final = b"\x95\x01\x04\x91\x94\xa8.schemas\x01\x00\x00\x91\x94\x01"
"""The same for a transaction that makes one put if ``SCHEMAS_KEY`` does not exist."""

EDGE_SEGMENT: Final = ".edge"
"""The segment under which a site stores its internal keys. See ``paxos.edge.uploader``."""

INTERNAL_MARKER: Final = f"{EDGE_SEGMENT}/"
"""A part of every such key."""

JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"
TEXT: Final = "text/plain"


@dataclass(frozen=True, slots=True)
class EdgeConfigLimits:
    """Limits of the configuration store. Give every node of a cluster the same ones.

    Attributes:
        key_bytes_max: The size of a key in UTF-8.
        value_bytes_max: The size of a value. Keep it below the cluster's ``command_bytes_max``.
        content_type_bytes_max: The size of a content type.
        operations_max: The number of conditions in a transaction, and of operations in each branch.
        answer_bytes_max: The total size of the values in one response. A page or event batch ends
            before this limit, but always includes its first item and never splits a transaction's
            events. A transaction that reads more is rejected.
        answer_items_max: The number of items in a page, or of events in a batch. The events of a
            single revision may exceed it.
        scan_max: The number of keys or revisions that a query scans before it returns a partial
            result.
        keep_revisions: The number of revisions to retain, until a command changes it.
        leases_max: The number of concurrent leases.
        lease_keys_max: The number of keys attached to one lease, which are all deleted in one step.
        lease_length_max: The longest lease TTL, in microseconds. The default is 366 days.
        state_bytes_max: The quota for all current keys and values, until a command changes it.
        history_bytes_max: The quota for overwritten and deleted values, until a command changes it.
            The default is slightly below a power of two, because the snapshot interval doubles
            whenever the snapshot size passes a power of two.
        any_key_length_max: The number of characters in a key, in format 2.
        request_bytes_max: The size of a value in format 2, and of all values in one request of
            ``KvClient``.
        result_bytes_max: The size of the result of a ``KvClient`` transaction. It must fit a frame.
        steps_max: The work of one such transaction: a step for each key that it scans, sorts or
            deletes, and two for each that it returns. The replica does nothing else meanwhile.
        any_key: Whether these limits validate format 2; see ``any_key_limits``.
    """

    key_bytes_max: int = 1024
    value_bytes_max: int = 1024 * 1024
    content_type_bytes_max: int = 255
    operations_max: int = 128
    answer_bytes_max: int = 1024 * 1024
    answer_items_max: int = 1000
    scan_max: int = 20_000
    keep_revisions: int = 10_000
    leases_max: int = 100_000
    lease_keys_max: int = 1000
    lease_length_max: int = 366 * 86_400 * 1_000_000
    state_bytes_max: int = 2 * 1024**3
    history_bytes_max: int = 30 * 1024**2
    any_key_length_max: int = 64 * 1024
    request_bytes_max: int = 1536 * 1024
    result_bytes_max: int = 6 * 1024**2
    steps_max: int = 200_000
    any_key: bool = False


DEFAULT_LIMITS: Final = EdgeConfigLimits()


@cache
def any_key_limits(limits: EdgeConfigLimits = DEFAULT_LIMITS) -> EdgeConfigLimits:
    """Return the limits with which the validators accept the keys and values of format 2."""
    value_bytes_max = max(limits.value_bytes_max, limits.request_bytes_max)
    return replace(limits, any_key=True, value_bytes_max=value_bytes_max)


def unpack_request(query: bytes) -> Fields:
    """Return the fields of a query or watch in any format."""
    fields = unpack_fields(query, FORMAT, FORMAT_WITH_LEASES)
    return (FORMAT_ANY_KEY, *fields[1:]) if query[1:3] == _COMPATIBLE_FORMAT else fields


# Control characters (Unicode category Cc, which will never change) and surrogates, which UTF-8
# cannot encode. msgpack never decodes a surrogate, but a caller's string may contain one.
_FORBIDDEN_CHARS = r"\x00-\x1f\x7f-\x9f\ud800-\udfff"
PATH_PATTERN: Final = rf"[^/{_FORBIDDEN_CHARS}]++(?:/[^/{_FORBIDDEN_CHARS}]++)*+"
"""The regular expression of a key in format 1."""
_match_path = re.compile(PATH_PATTERN).fullmatch
_find_surrogate = re.compile(r"[\ud800-\udfff]").search
_match_printable = re.compile(rf"[^{_FORBIDDEN_CHARS}]*").fullmatch
_match_content_type = re.compile(r"[\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?").fullmatch
COMMON_CONTENT_TYPES = {name: name for name in (JSON, BYTES, TEXT)}
"""Content types that need no validation, each mapped to one string that all items share."""


def check_key(key: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Validate a key, which consists of non-empty segments separated by single slashes.

    Raises:
        CommandFailed: The key is too long or empty, has an extra slash or a control character, or
            cannot be encoded as UTF-8.
    """
    if type(key) is not str:
        fail_malformed("the key is not text")
    if limits.any_key:
        _check_key_text(key, limits.any_key_length_max)
        if not key:
            raise CommandFailed(EMPTY_KEY_ERROR)
        return
    if len(key) > limits.key_bytes_max:
        raise CommandFailed(f"key too long: the limit is {limits.key_bytes_max} bytes")
    if _match_path(key) is None:
        raise CommandFailed(
            "bad key: a key is segments joined by single slashes, none empty, without control"
            " characters"
        )
    # A character is at most 4 bytes, so short keys do not need to be encoded.
    if len(key) * 4 > limits.key_bytes_max and len(key.encode()) > limits.key_bytes_max:
        raise CommandFailed(f"key too long: the limit is {limits.key_bytes_max} bytes")


def _check_key_text(text: str, length_max: int) -> None:
    if len(text) > length_max:
        raise CommandFailed(f"key too long: the limit is {length_max} characters")
    if not text.isascii() and _find_surrogate(text):
        raise CommandFailed("bad key: it cannot be encoded as UTF-8")


def is_path(key: str, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> bool:
    """Return whether ``key`` is valid in format 1."""
    limit = limits.key_bytes_max
    return _match_path(key) is not None and (len(key) * 4 <= limit or len(key.encode()) <= limit)


def find_non_path_keys(keys: list[str]) -> list[str]:
    """Return the keys that fail ``is_path``. If there are none, one match finds that out."""
    if _match_path("/".join(keys)) and 4 * max(map(len, keys)) <= DEFAULT_LIMITS.key_bytes_max:
        return []
    return [key for key in keys if not is_path(key)]


def listing_resume_key(key: str, limits: EdgeConfigLimits) -> str | None:
    """Return a bound at which a format 1 listing can resume at ``key``, or None if it is done.

    The bound is valid in format 1, is at least ``key``, and skips no path.
    """
    valid_prefix = re.split(f"[{_FORBIDDEN_CHARS}]", key[: limits.key_bytes_max], maxsplit=1)[0]
    if valid_prefix == key:
        return key
    head = key[: min(len(valid_prefix) + 1, limits.key_bytes_max)].rstrip("\U0010ffff")
    if not head:
        return None
    successors = map(chr, range(ord(head[-1]) + 1, 0x110000))
    return head[:-1] + next(filter(_match_printable, successors))


def check_pattern(pattern: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Validate a prefix, which may be any string without control characters."""
    if type(pattern) is not str:
        fail_malformed("the prefix is not text")
    if limits.any_key:
        _check_key_text(pattern, limits.any_key_length_max + 1)  # a bound may follow any key
        return
    if len(pattern) > limits.key_bytes_max:
        raise CommandFailed(f"prefix too long: the limit is {limits.key_bytes_max} characters")
    if _match_printable(pattern) is None:
        raise CommandFailed("bad prefix: it contains a control character")


def check_prefixes(prefixes: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Validate a non-empty list of prefixes."""
    if type(prefixes) is not tuple or not prefixes:
        fail_malformed("the prefixes are not a list")
    if len(prefixes) > limits.operations_max:
        raise CommandFailed(f"too many prefixes: the limit is {limits.operations_max}")
    for prefix in prefixes:
        check_pattern(prefix, limits)


def in_scope(key: str, prefixes: tuple[str, ...]) -> bool:
    """Return whether SINCE, NAMES and DIGEST return ``key`` for one of ``prefixes``."""
    return any(
        key.partition("/")[0] == SCHEMAS_KEY if prefix == SCHEMAS_KEY else key.startswith(prefix)
        for prefix in prefixes
    )


def check_value(value: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Validate a value's type and size. JSON syntax is validated only by the client."""
    if type(value) is not bytes:
        fail_malformed("the value is not bytes")
    if len(value) > limits.value_bytes_max:
        raise CommandFailed(f"value too long: the limit is {limits.value_bytes_max} bytes")


def check_content_type(content_type: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> str:
    """Validate that a content type is printable ASCII, and return it as an interned string."""
    if type(content_type) is not str:
        fail_malformed("the content type is not text")
    interned_type = COMMON_CONTENT_TYPES.get(content_type)
    if interned_type is not None:
        return interned_type
    if len(content_type) > limits.content_type_bytes_max:
        raise CommandFailed(
            f"content type too long: the limit is {limits.content_type_bytes_max} bytes"
        )
    if _match_content_type(content_type) is None:
        raise CommandFailed("bad content type: it must be printable ASCII text")
    return intern(content_type)


def check_count(count: object, label: str, minimum: int = 0) -> None:
    """Validate an integer between ``minimum`` and ``COUNT_MAX``."""
    if type(count) is not int or not minimum <= count <= COUNT_MAX:
        fail_malformed(f"{label} is not a number from {minimum}")


def parse_skip_count(fields: Fields, count: int) -> int:
    """Validate that a WATCH or SINCE has ``count`` fields, and return its optional ``skip``."""
    if fields[0] == FORMAT or len(fields) != count + 1:
        expect_fields(fields, count)
        return 0
    skip: int = fields[count]
    check_count(skip, "the number")
    return skip


def check_flag(flag: object, label: str) -> None:
    """Validate a boolean."""
    if type(flag) is not bool:
        fail_malformed(f"{label} is not true or false")


def check_conditions(conditions: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Validate a list of at most ``operations_max`` conditions."""
    if type(conditions) is not tuple:
        fail_malformed("the conditions are not a list")
    if len(conditions) > limits.operations_max:
        raise CommandFailed(f"too many conditions: the limit is {limits.operations_max}")
    for condition in conditions:
        if type(condition) is not tuple or len(condition) != 4:
            fail_malformed("a condition is not (key, field, comparison, operand)")
        key, field, comparison, operand = condition
        check_key(key, limits)
        if type(comparison) is not int or not EQUAL <= comparison <= GREATER:
            fail_malformed("unknown comparison")
        check_operand(field, operand, limits)
        if operand is None and comparison > NOT_EQUAL:
            fail_malformed("an absent value is neither less nor greater")


def check_operand(field: object, operand: object, limits: EdgeConfigLimits) -> None:
    """Validate that an operand has the type of the compared field.

    None represents an absent value.
    """
    if type(field) is not int or not VALUE <= field <= VERSION:
        fail_malformed("unknown field")
    if field != VALUE:
        check_count(operand, "the operand")
    elif operand is not None:
        check_value(operand, limits)


def check_operations(
    operations: object, limits: EdgeConfigLimits = DEFAULT_LIMITS, *, with_leases: bool = True
) -> None:
    """Validate a list of at most ``operations_max`` operations.

    The list may change each key only once, because a transaction has one revision and a key has one
    version per revision. If ``with_leases`` is false, a put with a lease is rejected as unknown.
    """
    if type(operations) is not tuple:
        fail_malformed("the operations are not a list")
    if len(operations) > limits.operations_max:
        raise CommandFailed(f"too many operations: the limit is {limits.operations_max}")
    changed_keys: set[str] = set()
    for operation in operations:
        if type(operation) is not tuple or len(operation) < 2 or type(operation[0]) is not int:
            fail_malformed("an operation is not a kind and a key")
        kind, key = operation[:2]
        check_key(key, limits)
        if kind == PUT and (len(operation) == 4 or (with_leases and len(operation) == 5)):
            check_value(operation[2], limits)
            check_content_type(operation[3], limits)
            if len(operation) == 5:
                check_count(operation[4], "the lease", minimum=1)
        elif kind not in (DELETE, GET) or len(operation) != 2:
            fail_malformed("unknown operation")
        if kind != GET:
            if key in changed_keys:
                raise CommandFailed(f"the transaction changes a key twice: {key}")
            changed_keys.add(key)


def compacted_error(revision: int, oldest: int, restore_revision: int = 0) -> CommandFailed:
    """Return the error for a compacted revision.

    Args:
        revision: The requested revision.
        oldest: The oldest retained revision.
        restore_revision: The first revision after a restore from backup, or 0.
    """
    reason = (
        f"is from before the cluster was restored, at revision {restore_revision}"
        if revision < restore_revision
        else "is no longer kept"
    )
    return CommandFailed(
        f"compacted: revision {revision} {reason}; the oldest kept revision is {oldest}"
    )


def future_revision_error(revision: int, current: int) -> CommandFailed:
    """Return the error for a revision that does not exist yet."""
    return CommandFailed(
        f"future revision: {revision} has not come yet; the present revision is {current}"
    )


def lease_expired_error(lease: int) -> CommandFailed:
    """Return the error for a lease that has ended or never existed."""
    return CommandFailed(f"lease {lease} has ended")


def parse_lease_expired_error(text: str) -> int | None:
    """Return the lease ID in a ``lease_expired_error`` message, or None for any other text."""
    match = re.fullmatch(r"lease (\d+) has ended", text)
    return None if match is None else int(match[1])


def parse_compacted_error(text: str) -> tuple[int, ...] | None:
    """Return the arguments of a ``compacted_error`` message, or None for any other text."""
    restore_error_pattern = r"is from before the cluster was restored, at revision (\d+)"
    match = re.fullmatch(
        rf"compacted: revision (\d+) (?:{restore_error_pattern}|.*);"
        r" the oldest kept revision is (\d+)",
        text,
    )
    return None if match is None else (int(match[1]), int(match[3]), int(match[2] or 0))


def parse_future_revision_error(text: str) -> tuple[int, int] | None:
    """Return (requested, current revision) from a ``future_revision_error`` message, or None."""
    return _parse_int_pair(r"future revision: (\d+) .* revision is (\d+)", text)


def _parse_int_pair(pattern: str, text: str) -> tuple[int, int] | None:
    match = re.fullmatch(pattern, text)
    return None if match is None else (int(match[1]), int(match[2]))


def parse_integer(digits: object, label: str) -> int:
    """Parse a value as a decimal integer. ``label`` names the value in the error message."""
    if type(digits) is not bytes or not _INTEGER_PATTERN.fullmatch(digits):
        raise CommandFailed(f"{label} {NOT_AN_INTEGER_ERROR}")
    return int(digits)
