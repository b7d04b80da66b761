"""Parsing of commands and queries, which are msgpack arrays ``(format, kind, *fields)``.

Each state machine interprets the kind and the fields itself. For any input, parsing either returns
fields or raises ``CommandFailed`` with a message that is identical on every replica.
"""

from __future__ import annotations

from typing import Any, NoReturn

from msgpack import UnpackException, unpackb

from paxos.core.state_machine import CommandFailed

Fields = tuple[Any, ...]
"""The decoded fields of a request, not yet validated."""

REQUEST_ARRAY_ITEMS_MAX = 1024
"""The maximum length of an array in a request.

The limit is needed because msgpack allocates memory for an array before reading its items.
"""


def fail_malformed(reason: str) -> NoReturn:
    """Raise ``CommandFailed`` for a request that no built-in client would produce."""
    raise CommandFailed(f"malformed: {reason}")


def unpack_fields(data: bytes, base_format: int, newest_format: int = 0) -> Fields:
    """Return the fields of a command or query. The first two are its format and an integer kind.

    Args:
        data: The encoded request.
        base_format: The format number that is always accepted.
        newest_format: If given, the later formats up to this one are accepted too.

    Raises:
        CommandFailed: ``data`` is not a msgpack array of that format.
    """
    try:
        fields = unpackb(
            data,
            use_list=False,
            max_array_len=REQUEST_ARRAY_ITEMS_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except UnpackException, ValueError, TypeError, OverflowError, RecursionError:
        # Discard msgpack's message: replicas with different msgpack versions may word it
        # differently.
        fields = None
    if type(fields) is not tuple or len(fields) < 2:
        fail_malformed("not an array of a format and a kind")
    format_id = fields[0]
    if type(format_id) is not int or not (
        format_id == base_format or base_format < format_id <= newest_format
    ):
        fail_malformed(f"unknown format; this node knows format {base_format}")
    if type(fields[1]) is not int:
        fail_malformed("the kind is not a number")
    return fields


def expect_fields(fields: Fields, count: int) -> None:
    """Raise ``CommandFailed`` unless the request has exactly ``count`` fields."""
    if len(fields) != count:
        fail_malformed(f"{len(fields)} fields instead of {count}")
