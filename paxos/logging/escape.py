"""Text that others wrote, so that it is shown and does nothing else.

A terminal obeys some characters instead of showing them: escape sequences colour it, rename it or
answer for its user, a newline begins a line that looks like ours, and what orders the direction of
writing lets a name read like another. Here they become escapes, as Python and JSON spell them. What
merely joins letters, as Persian and emoji need it, stays.
"""

from __future__ import annotations

import re
from typing import Final

_LINE_ENDS: Final = "\n\r\v\f\x1c-\x1e\x85\u2028\u2029"
"""What some reader of lines takes for the end of one."""

_ORDERS: Final = "\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff"
_UNDECODED: Final = "\ud800-\udfff"
_FIRST_SPELT_ALIKE = 0x7F
"""From here on Python and JSON spell an escape alike."""

_SHORT: Final = {"\n": r"\n", "\r": r"\r", "\t": r"\t"}

_acting = re.compile(f"[{_ORDERS}{_UNDECODED}]")
_acting_in_a_block = re.compile(f"(?![\n\t])[{_ORDERS}{_UNDECODED}]")
_line_end = re.compile(f"[{_LINE_ENDS}]")


def escape(text: str) -> str:
    """Return a text for one line of a terminal: nothing in it acts, or ends the line."""
    return text if text.isprintable() else _acting.sub(_escape, text)


def escape_block(text: str) -> str:
    """Return a text that stands alone on a terminal: it keeps its lines and tabs."""
    return _acting_in_a_block.sub(_escape, text)


def one_line(text: str) -> str:
    """Return a text for one line of a file or pipe: as it is, but for what would end the line."""
    return text if text.isprintable() else _line_end.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    character = found[0]
    code = ord(character)
    return _SHORT.get(character) or (
        f"\\x{code:02x}" if code < _FIRST_SPELT_ALIKE else f"\\u{code:04x}"
    )
