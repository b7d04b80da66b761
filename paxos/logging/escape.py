"""Escaping of untrusted text for terminals and logs.

Some characters can be used for injection: an escape sequence controls the terminal, a newline
forges a log line, and a bidirectional override disguises one name as another. These are replaced by
backslash escapes. Zero-width joiners, which Persian and emoji need, are kept.
"""

from __future__ import annotations

import re
from typing import Final

_LINE_ENDS: Final = "\n\r\v\f\x1c-\x1e\x85\u2028\u2029"
"""Characters that some programs treat as a line break."""

_ORDERS: Final = "\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff"
_UNDECODED: Final = "\ud800-\udfff"
_FIRST_SPELT_ALIKE = 0x7F
"""From this code point up, escapes use the four-digit form that Python and JSON share."""

_SHORT: Final = {"\n": r"\n", "\r": r"\r", "\t": r"\t"}

_acting = re.compile(f"[{_ORDERS}{_UNDECODED}]")
_acting_in_a_block = re.compile(f"(?![\n\t])[{_ORDERS}{_UNDECODED}]")
_line_end = re.compile(f"[{_LINE_ENDS}]")


def escape(text: str) -> str:
    """Escape all control characters, so that the text is safe on one line of a terminal."""
    return text if text.isprintable() else _acting.sub(_escape, text)


def escape_block(text: str) -> str:
    """Escape control characters for a terminal, but keep newlines and tabs."""
    return _acting_in_a_block.sub(_escape, text)


def one_line(text: str) -> str:
    """Escape only line breaks, so that the text takes one line in a file or pipe."""
    return text if text.isprintable() else _line_end.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    character = found[0]
    code = ord(character)
    return _SHORT.get(character) or (
        f"\\x{code:02x}" if code < _FIRST_SPELT_ALIKE else f"\\u{code:04x}"
    )
