"""The order-preserving mapping between etcd's binary keys and the store's text keys.

A key that is valid UTF-8 is stored as that text. Any other key is stored as::

    head + MARK + tail

``head`` is the valid part, followed by the greatest character that sorts below the invalid bytes.
``MARK`` is U+10FFFF twice, so the result sorts after every other text that starts with ``head``.
``tail`` is the original bytes from the last character of ``head`` on, as Latin-1. A valid key that
contains ``MARK`` is escaped in the same way, at its first ``MARK``.

A native client can write a text that contains ``MARK`` and is not such an escape. Ranges and
watches report that key as its UTF-8 bytes, but those bytes do not address it.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from statemachines.edge_config.format import is_path as is_path

_MAX_CHAR: Final = "\U0010ffff"
_ESCAPE_MARKER: Final = _MAX_CHAR * 2
_SURROGATES: Final = range(0xD800, 0xE000)
_CHARACTER_RANKS: Final = range(0x110000 - len(_SURROGATES))


def key_to_text(key: bytes) -> str:
    """Return the text under which the store keeps ``key``. This also maps the ends of ranges."""
    try:
        valid_prefix, invalid_suffix = key.decode(), b""
    except UnicodeDecodeError as error:
        valid_prefix, invalid_suffix = key[: error.start].decode(), key[error.start :]
    if _ESCAPE_MARKER in valid_prefix:
        head = valid_prefix[: valid_prefix.index(_ESCAPE_MARKER)]
    elif invalid_suffix:
        head = (valid_prefix + _preceding_character(invalid_suffix)).rstrip(_MAX_CHAR)
    else:
        return valid_prefix
    return head + _ESCAPE_MARKER + key[len(head[:-1].encode()) :].decode("latin-1")


def text_to_key(text: str) -> bytes:
    """Return the binary key for a key of the store; the inverse of ``key_to_text``."""
    if _ESCAPE_MARKER in text:
        head, _, tail = text.partition(_ESCAPE_MARKER)
        key = head[:-1].encode() + tail.encode("latin-1", "replace")
        if key_to_text(key) == text:
            return key
    return text.encode()


def _preceding_character(invalid_suffix: bytes) -> str:
    count = bisect_left(
        _CHARACTER_RANKS, invalid_suffix[:4], key=lambda number: _character_at_rank(number).encode()
    )
    return _character_at_rank(count - 1)


def _character_at_rank(number: int) -> str:
    """Return the character with this rank among those that UTF-8 can encode."""
    return chr(number if number < _SURROGATES.start else number + len(_SURROGATES))
