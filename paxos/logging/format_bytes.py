"""Readable, truncated rendering of opaque commands and results.

The bytes are shown as text or as a msgpack array if they parse as one, and as a bytes literal
otherwise. The output is one line that is safe for a terminal, because ``repr`` escapes unprintable
characters.
"""

from __future__ import annotations

import codecs
import re
from typing import Any

from msgpack import OutOfData, Unpacker, UnpackException

SHOWN_MAX = 160
"""Maximum length of the output, in characters."""

_READ_MAX = 1024  # bytes to decode; more than is ever shown
_CONTEXT = 16  # bytes shown on each side of the first difference
_as_utf_8 = codecs.getincrementaldecoder("utf-8")
_control = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")  # these indicate binary data


def format_bytes(data: bytes) -> str:
    """Return a readable, truncated form of ``data``."""
    some = data[:_READ_MAX]
    shown = _text(some) or _array(some) or repr(some)
    return shown if len(shown) <= SHOWN_MAX else f"{shown[: SHOWN_MAX - 3]}..."


def format_pair(one: bytes, other: bytes) -> tuple[str, str]:
    """Format two different byte strings so that the difference is visible."""
    shown = format_bytes(one), format_bytes(other)
    if shown[0] != shown[1]:
        return shown
    pairs = enumerate(zip(one, other, strict=False))
    first = next((at for at, (a, b) in pairs if a != b), min(len(one), len(other)))
    start = max(first - _CONTEXT, 0)
    return _from(one, start), _from(other, start)


def _from(data: bytes, start: int) -> str:
    return f"{data[start : start + 2 * _CONTEXT]!r} from byte {start} on"


def _text(data: bytes) -> str:
    """Return ``data`` as quoted text, or "" if it is binary. The last character may be partial."""
    try:
        text = _as_utf_8().decode(data)
    except UnicodeDecodeError:
        return ""
    return "" if _control.search(text) else repr(text)


def _array(data: bytes) -> str:
    """Format a possibly truncated msgpack array. Return "" if ``data`` is not one."""
    unpacker = Unpacker(max_buffer_size=_READ_MAX, strict_map_key=False)
    unpacker.feed(data)
    shown: list[str] = []
    try:
        for _ in range(unpacker.read_array_header()):
            shown.append(_item(unpacker.unpack()))
        if unpacker.tell() != len(data):
            return ""
    except OutOfData:
        shown.append("...")  # the data was truncated
    except (UnpackException, ValueError, RecursionError):
        return ""
    return f"[{', '.join(shown)}]"


def _item(item: Any) -> str:
    if isinstance(item, bytes):
        return _text(item) or repr(item)
    if isinstance(item, list):
        return f"[{', '.join(map(_item, item))}]"
    return repr(item)
