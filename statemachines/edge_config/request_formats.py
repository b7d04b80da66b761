"""The choice of a request's format, such that an incomplete copy serves every request that it can.

An edge whose stored copy is incomplete has only the path keys, and accepts only format 1 until
it next reaches its cluster; see ``statemachines.config_copy.machine``. So a request that names only
paths is sent in format 1, and any other in format 2. A query that could also *return* other keys is
sent in a form that such a copy reads as format 1, and any other store as format 2. Falling back
after an error would not work: a pending watch is resent unchanged, and would then miss those keys.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from paxos.core.state_machine import CommandFailed
from statemachines.common.requests import RequestInvalid, check, request
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import (
    FORMAT,
    FORMAT_ANY_KEY,
    EdgeConfigLimits,
    any_key_limits,
)
from statemachines.edge_config.keys import VerbatimKey, escape_key, find_key_error, to_stored_key

_COMPATIBLE_FORMAT: Final = b"\xcc\x01"
"""The number 1 in msgpack's two-byte encoding."""


def unfiltered_query(format_id: int, kind: int, *fields: object) -> bytes:
    """Encode a query from which no key is hidden. Its fields need the format ``format_id``."""
    encoded = request(format_id, kind, *fields)
    return encoded[:1] + _COMPATIBLE_FORMAT + encoded[2:] if format_id == FORMAT else encoded


def lowest_format(validate: Callable[[EdgeConfigLimits], object], limits: EdgeConfigLimits) -> int:
    """Return the lowest format with whose limits ``validate`` succeeds.

    Raises:
        RequestInvalid: It fails in both.
    """
    try:
        validate(limits)
    except CommandFailed, RequestInvalid:
        check(validate, any_key_limits(limits))
        return FORMAT_ANY_KEY
    return FORMAT


def resolve_key(key: object, limits: EdgeConfigLimits) -> tuple[int, str]:
    """Validate a key to read, compare or delete. Return its format and its text in the store."""
    if not isinstance(key, str) or not key:
        raise RequestInvalid(find_key_error(key, limits))
    text = to_stored_key(key)
    return lowest_format(lambda each: fmt.check_key(text, each), limits), text


def check_write(key: str, value: bytes, limits: EdgeConfigLimits, *, exists: bool) -> None:
    """Reject a write with a likely typo or above the native limits, unless its key is verbatim.

    ``exists`` is whether the write has a condition that fails for a new key.
    """
    if isinstance(key, VerbatimKey):
        return
    if not exists and (error := find_key_error(key, limits)):
        if error.startswith("bad key"):
            escaped_key = escape_key(to_stored_key(key))
            error += f" (if the key is intended: {escaped_key}, or VerbatimKey in Python)"
        raise RequestInvalid(error)
    check(fmt.check_value, value, limits)


def format_for_prefix(prefix: str, limits: EdgeConfigLimits) -> int:
    """Validate a prefix and return its format.

    A prefix that no path can match gets format 2, so that an incomplete copy rejects it instead
    of reporting that there are no such keys.
    """
    format_id = format_for_bound(prefix, limits)
    return FORMAT_ANY_KEY if prefix[:1] == "/" or "//" in prefix else format_id


def format_for_bound(bound: str, limits: EdgeConfigLimits) -> int:
    """Validate the start or end of a range and return its format."""
    return lowest_format(lambda each: fmt.check_pattern(bound, each), limits)
