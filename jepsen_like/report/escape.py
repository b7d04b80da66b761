"""Truncation and escaping of untrusted values for display.

Invisible, control and bidirectional characters are replaced with escape sequences, so that a value
cannot hide or reorder the text around it. The output is plain text; the caller must still escape it
for HTML.
"""

from __future__ import annotations

import json
import re
from collections.abc import Hashable
from itertools import islice
from typing import Any

from jepsen_like.checkers.values import hashable_key
from jepsen_like.report.operations import Operation

LABEL_CHARS_MAX = 26
"""The maximum length of a value in a timeline bar."""
CELL_CHARS_MAX = 80
"""The maximum length of a value in a table cell, or in the data for the key index."""
DETAIL_CHARS_MAX = 600
"""The maximum length of a name, an error, or a value in the details of an operation."""
TEXT_CHARS_MAX = 4000
"""The maximum length of a step description or another sentence."""

CONTAINER_ITEMS_MAX = 300
"""Containers are truncated to this many items before encoding, which limits the cost."""

_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=repr)
_INVISIBLE_CHAR_PATTERN = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\xad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f"
    "\ufe00-\ufe0f\ufeff\ufff0-\uffff\ud800-\udfff\U000e0000-\U000e0fff]"
)


def escape_text(text: str, limit: int = DETAIL_CHARS_MAX) -> str:
    """Return ``text`` with invisible characters escaped, truncated to ``limit`` characters.

    Control characters and bidirectional overrides could make one operation look like another, and
    unpaired surrogates cannot be encoded.
    """
    return shorten(_INVISIBLE_CHAR_PATTERN.sub(_escape, shorten(text, limit)), limit)


def _escape(match: re.Match[str]) -> str:
    code = ord(match.group())
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def shorten(text: str, limit: int) -> str:
    """Truncate ``text`` to ``limit`` characters by replacing its middle with an ellipsis.

    The end is kept because that is where successive reads of a growing list differ.
    """
    if len(text) <= limit:
        return text
    head = (limit - 1) // 2
    return f"{text[:head]}…{text[head + 1 - limit :]}"


def format_value(value: Any, limit: int = CELL_CHARS_MAX) -> str:
    """Format a history value as truncated JSON."""
    if isinstance(value, str) and len(value) > limit:
        value = shorten(value, limit)
    elif isinstance(value, list | tuple | dict) and len(value) > CONTAINER_ITEMS_MAX:
        value = _truncate_container(value)
    return escape_text(_ENCODER.encode(value), limit)


def _truncate_container(value: Any) -> Any:
    """Truncate a container, and insert a marker with its original length."""
    half = CONTAINER_ITEMS_MAX // 2
    if isinstance(value, dict):
        return dict([*islice(value.items(), CONTAINER_ITEMS_MAX), ("…", f"{len(value)} in total")])
    return [*value[:half], f"… {len(value)} in total …", *value[-half:]]


def comparison_key(value: Any) -> Hashable:
    """Return a key by which values compare as in the checkers, where ``true`` is not 1."""
    try:
        return hashable_key(value)
    except TypeError:  # it is shown as its repr
        return repr(value)


def is_same(one: Any, other: Any) -> bool:
    """Return whether two values are equal as JSON."""
    return comparison_key(one) == comparison_key(other)


def format_result(operation: Operation, limit: int = CELL_CHARS_MAX) -> str:
    """Format the result or error of an operation.

    Returns "" if the result only echoes the argument, as it does for a write.
    """
    if operation.outcome != "ok":
        return escape_text(operation.error or "", limit)
    value, result = operation.value, operation.result
    if value is not None and (result is None or is_same(result, value)):
        return ""
    return format_value(result, limit)


def format_argument(operation: Operation, limit: int = CELL_CHARS_MAX) -> str:
    """Format the argument of an operation, or return "" if it has none."""
    return "" if operation.value is None else format_value(operation.value, limit)


def label(operation: Operation) -> str:
    """Return a short label for an operation: name, argument and result."""
    parts = [escape_text(operation.f, LABEL_CHARS_MAX)]
    argument = format_argument(operation, LABEL_CHARS_MAX)
    if argument:
        parts.append(argument)
    if operation.outcome == "ok":
        result = format_result(operation, LABEL_CHARS_MAX)
        if result:
            parts += ["→", result]
    return " ".join(parts)


def format_number(value: float | str) -> str:
    """Format a number with thousands separators. A string is escaped instead."""
    if isinstance(value, str):
        return escape_text(value)
    if isinstance(value, int):
        # A seed may exceed Python's digit limit for converting an int to decimal.
        return f"{value:,}" if abs(value) < 10**30 else hex(value)
    return f"{value:,.3f}".rstrip("0").rstrip(".") if abs(value) < 10**15 else f"{value:.6g}"


def format_duration(nanoseconds: float) -> str:
    """Format a duration in a suitable unit."""
    for unit, size in (("s", 1e9), ("ms", 1e6), ("µs", 1e3)):
        if nanoseconds >= size:
            return (
                f"{nanoseconds / size:.3g} {unit}"
                if nanoseconds < 1e12
                else f"{nanoseconds / size:,.0f} {unit}"
            )
    return f"{nanoseconds:.0f} ns"
