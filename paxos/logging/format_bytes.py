"""Commands and results as a person can read them: bytes of which nobody says what they mean.

They are text, or msgpack, as all machines of this library and most others have them; else their
bytes are shown. Owns how much is shown. What comes out is one line of which a terminal obeys
nothing: ``repr`` escapes what is not printable.
"""

from __future__ import annotations

import codecs
import re
from typing import Any

from msgpack import OutOfData, Unpacker, UnpackException

SHOWN_MAX = 160
"""Characters."""

_READ_MAX = 1024  # bytes: more than is shown of anything
_CONTEXT = 16  # bytes shown before and behind the first that differs
_as_utf_8 = codecs.getincrementaldecoder("utf-8")
_control = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")  # of no text


def format_bytes(data: bytes) -> str:
    """Return what ``data`` says, shortened."""
    some = data[:_READ_MAX]
    shown = _text(some) or _array(some) or repr(some)
    return shown if len(shown) <= SHOWN_MAX else f"{shown[: SHOWN_MAX - 3]}..."


def format_pair(one: bytes, other: bytes) -> tuple[str, str]:
    """Return the same of two that differ, so that this shows."""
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
    """Return a text in quotes; empty if it is none. A last character may be cut."""
    try:
        text = _as_utf_8().decode(data)
    except UnicodeDecodeError:
        return ""
    return "" if _control.search(text) else repr(text)


def _array(data: bytes) -> str:
    """Return a msgpack array, as far as it is there; empty if it is none."""
    unpacker = Unpacker(max_buffer_size=_READ_MAX, strict_map_key=False)
    unpacker.feed(data)
    shown: list[str] = []
    try:
        for _ in range(unpacker.read_array_header()):
            shown.append(_item(unpacker.unpack()))
        if unpacker.tell() != len(data):
            return ""
    except OutOfData:
        shown.append("...")  # the rest was cut off
    except (UnpackException, ValueError, RecursionError):
        return ""
    return f"[{', '.join(shown)}]"


def _item(item: Any) -> str:
    if isinstance(item, bytes):
        return _text(item) or repr(item)
    if isinstance(item, list):
        return f"[{', '.join(map(_item, item))}]"
    return repr(item)
