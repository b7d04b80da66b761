"""Escaping of untrusted text for terminals and logs.

Some characters can be used for injection: an escape sequence controls the terminal, a newline
forges a log line, and a bidirectional override disguises one name as another. These are replaced by
backslash escapes. Zero-width joiners, which Persian and emoji need, are kept.
"""

from __future__ import annotations

import re
from typing import Final

_LINE_BREAK_CHARS: Final = "\n\r\v\f\x1c-\x1e\x85\u2028\u2029"
"""Characters that some programs treat as a line break."""

_CONTROL_CHARS: Final = "\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff"
_SURROGATES: Final = "\ud800-\udfff"
_UNICODE_ESCAPE_MIN = 0x7F
"""From this code point up, escapes use the four-digit form that Python and JSON share."""

_SHORT_ESCAPES: Final = {"\n": r"\n", "\r": r"\r", "\t": r"\t"}

_UNSAFE_CHAR_PATTERN = re.compile(f"[{_CONTROL_CHARS}{_SURROGATES}]")
_UNSAFE_MULTILINE_PATTERN = re.compile(f"(?![\n\t])[{_CONTROL_CHARS}{_SURROGATES}]")
_LINE_BREAK_PATTERN = re.compile(f"[{_LINE_BREAK_CHARS}]")


def escape(text: str) -> str:
    """Escape all control characters, so that the text is safe on one line of a terminal."""
    return text if text.isprintable() else _UNSAFE_CHAR_PATTERN.sub(_escape, text)


def escape_multiline(text: str) -> str:
    """Escape control characters for a terminal, but keep newlines and tabs."""
    return _UNSAFE_MULTILINE_PATTERN.sub(_escape, text)


def escape_line_breaks(text: str) -> str:
    """Escape only line breaks, so that the text takes one line in a file or pipe."""
    return text if text.isprintable() else _LINE_BREAK_PATTERN.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    code = ord(character)
    return _SHORT_ESCAPES.get(character) or (
        f"\\x{code:02x}" if code < _UNICODE_ESCAPE_MIN else f"\\u{code:04x}"
    )
