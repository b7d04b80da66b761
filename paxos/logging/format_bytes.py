"""Readable, truncated rendering of opaque commands and results.

The bytes are shown as text or as a msgpack array if they parse as one, and as a bytes literal
otherwise. The output is one line that is safe for a terminal, because ``repr`` escapes unprintable
characters.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Mapping
from typing import Any

from msgpack import OutOfData, Unpacker, UnpackException

from paxos.core.ids import NodeId
from paxos.core.state_machine import SECRET_MARKER

OUTPUT_CHARS_MAX = 160
"""Maximum length of the output, in characters."""

_DECODE_BYTES_MAX = 1024  # bytes to decode; more than is ever shown
_CONTEXT_BYTES = 16  # bytes shown on each side of the first difference
_utf8_decoder = codecs.getincrementaldecoder("utf-8")
_CONTROL_CHAR_PATTERN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")  # these indicate binary data


def format_bytes(data: bytes) -> str:
    """Return a readable, truncated form of ``data``."""
    prefix = _before_secrets(data)[:_DECODE_BYTES_MAX]
    formatted = _format_text(prefix) or _format_array(prefix) or repr(prefix)
    return (
        formatted
        if len(formatted) <= OUTPUT_CHARS_MAX
        else f"{formatted[: OUTPUT_CHARS_MAX - 3]}..."
    )


def format_differing_bytes(left: bytes, right: bytes) -> tuple[str, str]:
    """Format two different byte strings so that the difference is visible."""
    formatted = format_bytes(left), format_bytes(right)
    if formatted[0] != formatted[1]:
        return formatted
    pairs = enumerate(zip(left, right, strict=False))
    first = next((index for index, (a, b) in pairs if a != b), min(len(left), len(right)))
    start = max(first - _CONTEXT_BYTES, 0)
    return _format_excerpt(left, start), _format_excerpt(right, start)


def difference_text(fields: Mapping[str, Any], local: NodeId, remote: NodeId) -> str:
    """Describe the ``difference_fields`` that node ``local`` reported about node ``remote``."""
    subject = (
        "a command, timer or migration"
        if fields["request"] is None
        else f"request {fields['request']}"
    )
    command = f"; the command was {fields['command']}" if fields["command"] else ""
    results_text = f"{fields['here']} on node {local} and {fields['there']} on node {remote}"
    return f"{subject} gave {results_text}{command}"


def _before_secrets(data: bytes) -> bytes:
    return b"".join(data.partition(SECRET_MARKER)[:2])


def _format_excerpt(data: bytes, start: int) -> str:
    data = _before_secrets(data)
    return f"{data[start : start + 2 * _CONTEXT_BYTES]!r} from byte {start} on"


def _format_text(data: bytes) -> str:
    """Return ``data`` as quoted text, or "" if it is binary. The last character may be partial."""
    try:
        text = _utf8_decoder().decode(data)
    except UnicodeDecodeError:
        return ""
    return "" if _CONTROL_CHAR_PATTERN.search(text) else repr(text)


def _format_array(data: bytes) -> str:
    """Format a possibly truncated msgpack array. Return "" if ``data`` is not one."""
    unpacker = Unpacker(max_buffer_size=_DECODE_BYTES_MAX, strict_map_key=False)
    unpacker.feed(data)
    formatted: list[str] = []
    try:
        for _ in range(unpacker.read_array_header()):
            formatted.append(_format_item(unpacker.unpack()))
        if unpacker.tell() != len(data):
            return ""
    except OutOfData:
        formatted.append("...")  # the data was truncated
    except UnpackException, ValueError, RecursionError:
        return ""
    return f"[{', '.join(formatted)}]"


def _format_item(item: Any) -> str:
    if isinstance(item, bytes):
        # A command with an idempotency key holds the encoded command.
        return _format_text(item) or (item[:1] == b"\x92" and _format_array(item)) or repr(item)
    if isinstance(item, list):
        return f"[{', '.join(map(_format_item, item))}]"
    return repr(item)
