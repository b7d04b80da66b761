"""The bytes of edge configuration: what commands, queries and their answers look like.

It owns the numbers and the checks that the state machine and its client share, so that both mean
the same; it knows no state. It guards that whatever bytes come in, the only thing that comes out
beside well-typed fields is ``CommandFailed``, with a text that is equal on every replica.

Everything is one msgpack array that begins with FORMAT. A command or query names its kind next:

    PUT, key, value, content_type                                 -> revision
    DELETE, key                                                   -> revision, deleted
    COMPARE_AND_SET, key, field, expected, value, content_type    -> succeeded, revision, item
    TRANSACTION, conditions, operations, operations               -> succeeded, revision, results
    COMPACT, revision                                             -> oldest
    RETAIN, revisions                                             -> oldest
    GRANT, length                                                 -> revision, lease
    RENEW, lease                                                  -> revision
    END, lease                                                    -> revision, keys deleted
    ADD, key, digits                                              -> revision, digits of the sum

    GET, key, revision                                            -> revision, item
    RANGE, prefix, start, stop, limit, revision, keys_only        -> revision, items, next key
    HISTORY, key, after, limit                                    -> revision, items, next after
    STATS                              -> revision, oldest, keys, versions, kept revisions
    WATCH, pattern, exact, after                                  -> next after, items
    LEASE, lease                                                  -> revision, length, keys
    SINCE, prefixes, after                                        -> through, items
    NAMES, prefix, start, limit, revision                         -> revision, names, next key
    DIGEST, prefix, start, stop, revision                         -> revision, digest, next key

``statemachines.common.quota`` defines one more command and query, QUOTA.

SINCE says: after one revision and through the other, these are all changes of keys that begin with
one of the prefixes. As a query it is answered at once, as a watch when there are some. A name is
(key, revision, size). DIGEST is of all that RANGE would answer. At an edge, these three tell only
what is agreed.

A condition is (key, field, comparison, operand); an operation (PUT, key, value, content_type) and
perhaps the lease that the key is to hang on, (DELETE, key) or (GET, key). The results of a
transaction are, in the order of its operations: true for a put, whether the key was there for a
delete, an item for a get. An item is nil (absent) or (key, value, content_type, created, revision,
version, time): with a value of nil it is a deletion, with an integer in place of the value
(keys_only) it is the value's size.

A lease is a number, its length is in microseconds, or nil once it has ended. ADD, and all that is
said of leases, is unknown to the state machine before ``FEATURE_CALENDAR``, as to earlier releases.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from sys import intern
from typing import Final

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import fail_malformed

FORMAT: Final = 1
"""The first field of every command, query and answer."""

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
END: Final = 14
LEASE: Final = 15
SINCE: Final = 16
NAMES: Final = 17
DIGEST: Final = 18
ADD: Final = 19

DIGITS_MAX: Final = 600
"""Of what is added up. Python can be told to convert no more than 640, on one replica alone."""

NO_NUMBER: Final = f"holds no whole number of up to {DIGITS_MAX} digits"
_WHOLE_NUMBER: Final = re.compile(rb"\s*[-+]?[0-9]{1,%d}\s*" % DIGITS_MAX)

UNKNOWN_COMMAND: Final = "malformed: unknown command"
"""How a kind of command is refused that the state machine does not know, or not yet."""

VALUE: Final = 0
REVISION: Final = 1
CREATED: Final = 2
VERSION: Final = 3
"""Fields that a condition compares. An absent key has value nil, and 0 for the other three."""

EQUAL: Final = 0
NOT_EQUAL: Final = 1
LESS: Final = 2
GREATER: Final = 3
"""Comparisons. LESS and GREATER never hold for the value of an absent key."""

WAITING: Final = 2**62
"""An edge shows a key that a waiting write has made at this revision, plus the write's number. No
cluster ever gives one so high."""

COUNT_MAX: Final = 2**63 - 1
"""The largest revision, count or limit that a field may hold."""

JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"
TEXT: Final = "text/plain"


@dataclass(frozen=True, slots=True)
class EdgeConfigLimits:
    """Bounds of an edge configuration. Replicated: equal on every node of a cluster.

    Attributes:
        key_bytes_max: A key in UTF-8.
        value_bytes_max: A value. Keep it below the cluster's ``command_bytes_max``.
        content_type_bytes_max: A content type.
        operations_max: Conditions, and operations of each branch, of one transaction.
        answer_bytes_max: Values in one answer. Pages and batches of events end before they exceed
            it, unless their first item alone does (a transaction's events stay together); a
            transaction that reads more is refused.
        answer_items_max: Items in one page, and events in one batch but for a single revision's.
        scan_max: Keys or revisions one query looks at before it answers with what it has.
        keep_revisions: How many revisions are kept until a command says otherwise.
        leases_max: Leases at a time.
        lease_keys_max: Keys that hang on one lease: they are deleted in one step.
        lease_length_max: The longest lease, in microseconds: 366 days.
        state_bytes_max: The quota for all current keys and values, until a command changes it.
        history_bytes_max: The quota for overwritten and deleted values, likewise. It is a little
            below a power of two, because the distance between snapshots doubles at each of those.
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


DEFAULT_LIMITS: Final = EdgeConfigLimits()

# Control characters (Unicode's category Cc, which will never change), and surrogates, which UTF-8
# cannot write: msgpack lets none in, but a caller's text may hold them.
_REFUSED = r"\x00-\x1f\x7f-\x9f\ud800-\udfff"
_KEY = re.compile(rf"[^/{_REFUSED}]+(?:/[^/{_REFUSED}]+)*").fullmatch
_PATTERN = re.compile(rf"[^{_REFUSED}]*").fullmatch
_CONTENT_TYPE = re.compile(r"[\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?").fullmatch
COMMON_CONTENT_TYPES = {name: name for name in (JSON, BYTES, TEXT)}
"""Content types that need no check, as the one string that all their items share."""


def check_key(key: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Refuse what is no key: segments between single slashes, none empty.

    Raises:
        CommandFailed: Too long, empty, a slash too many, a control character, or not UTF-8.
    """
    if type(key) is not str:
        fail_malformed("the key is not text")
    if len(key) > limits.key_bytes_max:
        raise CommandFailed(f"key too long: the limit is {limits.key_bytes_max} bytes")
    if _KEY(key) is None:
        raise CommandFailed(
            "bad key: a key is segments joined by single slashes, none empty, without control"
            " characters"
        )
    # Only a key that may be too long is encoded: a character is at most 4 bytes.
    if len(key) * 4 > limits.key_bytes_max and len(key.encode()) > limits.key_bytes_max:
        raise CommandFailed(f"key too long: the limit is {limits.key_bytes_max} bytes")


def check_pattern(pattern: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Refuse what begins no key: a prefix is any text without control characters."""
    if type(pattern) is not str:
        fail_malformed("the prefix is not text")
    if len(pattern) > limits.key_bytes_max:
        raise CommandFailed(f"prefix too long: the limit is {limits.key_bytes_max} characters")
    if _PATTERN(pattern) is None:
        raise CommandFailed("bad prefix: it contains a control character")


def check_prefixes(prefixes: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Refuse anything but a list of prefixes, at least one."""
    if type(prefixes) is not tuple or not prefixes:
        fail_malformed("the prefixes are not a list")
    if len(prefixes) > limits.operations_max:
        raise CommandFailed(f"too many prefixes: the limit is {limits.operations_max}")
    for prefix in prefixes:
        check_pattern(prefix, limits)


def check_value(value: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Refuse a value that is not bytes or too long. Whether JSON is JSON the builder checks."""
    if type(value) is not bytes:
        fail_malformed("the value is not bytes")
    if len(value) > limits.value_bytes_max:
        raise CommandFailed(f"value too long: the limit is {limits.value_bytes_max} bytes")


def check_content_type(content_type: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> str:
    """Return a content type as a shared string; refuse what is not printable ASCII."""
    if type(content_type) is not str:
        fail_malformed("the content type is not text")
    common = COMMON_CONTENT_TYPES.get(content_type)
    if common is not None:
        return common
    if len(content_type) > limits.content_type_bytes_max:
        raise CommandFailed(
            f"content type too long: the limit is {limits.content_type_bytes_max} bytes"
        )
    if _CONTENT_TYPE(content_type) is None:
        raise CommandFailed("bad content type: it must be printable ASCII text")
    return intern(content_type)


def check_count(count: object, what: str, least: int = 0) -> None:
    """Refuse what is no integer from ``least`` to COUNT_MAX."""
    if type(count) is not int or not least <= count <= COUNT_MAX:
        fail_malformed(f"{what} is not a number from {least}")


def check_flag(flag: object, what: str) -> None:
    """Refuse what is neither true nor false."""
    if type(flag) is not bool:
        fail_malformed(f"{what} is not true or false")


def check_conditions(conditions: object, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
    """Refuse anything but a list of at most ``operations_max`` well-formed conditions."""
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
    """Refuse an operand that is not of its field's type; nil stands for an absent value."""
    if type(field) is not int or not VALUE <= field <= VERSION:
        fail_malformed("unknown field")
    if field != VALUE:
        check_count(operand, "the operand")
    elif operand is not None:
        check_value(operand, limits)


def check_operations(
    operations: object, limits: EdgeConfigLimits = DEFAULT_LIMITS, *, with_leases: bool = True
) -> None:
    """Refuse anything but a list of at most ``operations_max`` operations.

    A transaction has one revision, and a key has one version per revision: a list that changes a
    key twice is refused. Without leases, what names one is as unknown as it was to older releases.
    """
    if type(operations) is not tuple:
        fail_malformed("the operations are not a list")
    if len(operations) > limits.operations_max:
        raise CommandFailed(f"too many operations: the limit is {limits.operations_max}")
    changed: set[str] = set()
    for operation in operations:
        if type(operation) is not tuple or len(operation) < 2 or type(operation[0]) is not int:
            fail_malformed("an operation is not a kind and a key")
        kind, key = operation[:2]
        check_key(key, limits)
        if kind == PUT and (len(operation) == 4 or (with_leases and len(operation) == 5)):
            check_value(operation[2], limits)
            check_content_type(operation[3], limits)
            if len(operation) == 5:
                check_count(operation[4], "the lease", least=1)
        elif kind not in (DELETE, GET) or len(operation) != 2:
            fail_malformed("unknown operation")
        if kind != GET:
            if key in changed:
                raise CommandFailed(f"the transaction changes a key twice: {key}")
            changed.add(key)


def compacted(revision: int, oldest: int, begins: int = 0) -> CommandFailed:
    """Return the error for a revision that is no longer kept.

    Args:
        revision: The one asked for.
        oldest: The oldest one that is kept.
        begins: The revision with which the cluster began from a backup, or 0.
    """
    why = (
        f"is from before the cluster was restored, at revision {begins}"
        if revision < begins
        else "is no longer kept"
    )
    return CommandFailed(
        f"compacted: revision {revision} {why}; the oldest kept revision is {oldest}"
    )


def future_revision(revision: int, present: int) -> CommandFailed:
    """Return the error for a revision that has not come yet."""
    return CommandFailed(
        f"future revision: {revision} has not come yet; the present revision is {present}"
    )


def lease_ended(lease: int) -> CommandFailed:
    """Return the error for a lease that is over, or never was."""
    return CommandFailed(f"lease {lease} has ended")


def parse_lease_ended(text: str) -> int | None:
    """Return the lease if ``text`` is that of ``lease_ended``."""
    found = re.fullmatch(r"lease (\d+) has ended", text)
    return None if found is None else int(found[1])


def parse_compacted(text: str) -> tuple[int, ...] | None:
    """Return the arguments of ``compacted`` if ``text`` is its text."""
    restored = r"is from before the cluster was restored, at revision (\d+)"
    found = re.fullmatch(
        rf"compacted: revision (\d+) (?:{restored}|.*); the oldest kept revision is (\d+)", text
    )
    return None if found is None else (int(found[1]), int(found[3]), int(found[2] or 0))


def parse_future_revision(text: str) -> tuple[int, int] | None:
    """Return (asked revision, present revision) if ``text`` is that of ``future_revision``."""
    return _parse(r"future revision: (\d+) .* revision is (\d+)", text)


def _parse(pattern: str, text: str) -> tuple[int, int] | None:
    found = re.fullmatch(pattern, text)
    return None if found is None else (int(found[1]), int(found[2]))


def whole_number(digits: object, where: str) -> int:
    """Return the number that a value spells; ``where`` names it in the refusal."""
    if type(digits) is not bytes or not _WHOLE_NUMBER.fullmatch(digits):
        raise CommandFailed(f"{where} {NO_NUMBER}")
    return int(digits)
