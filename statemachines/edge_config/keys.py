"""Client-side validation of keys, with suggested corrections, and a printable form of any key.

The store holds any non-empty key, because etcd clients may write any. Every such key can be read,
watched, compared and deleted. A new key must also look intended: a path, optionally with a leading
slash. Anything else is more often a typo, and a write that may create it needs a ``VerbatimKey``.

The replicas' own errors (in ``statemachines.edge_config.format``) are replicated state, so they
must stay the same in every release. This module produces more helpful messages before a request is
sent.
"""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes

from paxos.core.state_machine import CommandFailed
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.format import (
    DEFAULT_LIMITS,
    EdgeConfigLimits,
    check_key,
    check_pattern,
)
from statemachines.edge_config.kv.keys import key_to_text, text_to_key

ESCAPE_PREFIX: Final = "bytes://"
"""The start of a percent-encoded key. A path has no double slash, so it cannot start with this."""

_UNPRINTABLE_PATTERN = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
# Python's surrogate escapes for non-UTF-8 bytes.
_SURROGATE_ESCAPE_PATTERN = re.compile(r"[\udc80-\udcff]")
_BAD_ESCAPE_PATTERN = re.compile(r"%(?![0-9A-Fa-f]{2})")
_DISPLAY_LENGTH_MAX = 60


class VerbatimKey(str):
    """A key that is known not to be a typo, such as one from an export.

    A write to it is limited only by what the store can hold, like a write by an etcd client.
    """

    __slots__ = ()


def find_path_error(key: str, limits: EdgeConfigLimits) -> str | None:
    """Return an error message with a suggested fix unless every release can name ``key``."""
    try:
        check_key(key, limits)
    except CommandFailed as failure:
        return _explain_failure(key, str(failure), limits, has_leading_slash=False)
    return None


def find_key_error(key: Any, limits: EdgeConfigLimits) -> str | None:
    """Like ``find_path_error``, but allow a leading slash. This is the rule for a new key."""
    has_leading_slash = isinstance(key, str) and key[:1] == "/"
    try:
        check_key(f"_{key[1:]}" if has_leading_slash and key[1:2] not in ("", "/") else key, limits)
    except CommandFailed as failure:
        return _explain_failure(key, str(failure), limits, has_leading_slash=has_leading_slash)
    return None


def find_prefix_error(prefix: str, limits: EdgeConfigLimits) -> str | None:
    """Return an error message with a suggested fix if no valid new key can match ``prefix``."""
    try:
        check_pattern(prefix, limits)
    except CommandFailed as failure:
        return str(failure)
    if "//" not in prefix:
        return None
    suggestion = re.sub("/+", "/", prefix)
    return (
        f"bad prefix {_short_repr(prefix)}: it contains two slashes in a row; write"
        f" {_short_repr(suggestion)}"
    )


def similar_keys(key: str) -> list[str]:
    """Return the keys that may have been meant instead of ``key``, the likeliest first."""
    path = _as_path(key)
    candidates = [f"/{path}", path] if key[:1] == "/" else [path, f"/{path}"]
    return [each for each in candidates if path and each != key]


def to_stored_key(key: str) -> str:
    """Return the text under which the store holds ``key``, which may have surrogate escapes."""
    return (
        key_to_text(_encode_key(key))
        if _UNPRINTABLE_PATTERN.search(key) and not _is_utf8(key)
        else str(key)
    )


def is_binary(key: str) -> bool:
    """Return whether a key of the store stands for bytes other than its own UTF-8."""
    return not key.isascii() and text_to_key(key) != key.encode()


def is_natively_writable(key: str, value: bytes) -> bool:
    """Return whether a key of the store can be written with this value without ``VerbatimKey``."""
    value_fits = len(value) <= DEFAULT_LIMITS.value_bytes_max
    return value_fits and find_key_error(key, DEFAULT_LIMITS) is None and not is_binary(key)


def escape_key(key: str) -> str:
    """Return the percent-encoded form of a key of the store."""
    return ESCAPE_PREFIX + quote(text_to_key(key), safe="/")


def printable_key(key: str) -> str:
    """Return ``key``, percent-encoded if it is binary or has control characters.

    ``parse_key`` is the inverse.
    """
    key = to_stored_key(key)
    is_printable = not (
        _UNPRINTABLE_PATTERN.search(key) or key.startswith(ESCAPE_PREFIX) or is_binary(key)
    )
    return key if is_printable else escape_key(key)


def parse_key(text: str) -> str:
    """Decode a percent-encoded key to a ``VerbatimKey``, and return any other text unchanged.

    Raises:
        RequestInvalid: The encoding is invalid.
    """
    if not text.startswith(ESCAPE_PREFIX):
        return text
    if _BAD_ESCAPE_PATTERN.search(text):
        raise RequestInvalid(
            f"bad key {_short_repr(text)}: after {ESCAPE_PREFIX}, % must be followed by two"
            " hex digits; write"
            " %25 for a percent sign"
        )
    return VerbatimKey(key_to_text(unquote_to_bytes(_encode_key(text.removeprefix(ESCAPE_PREFIX)))))


def _is_utf8(key: str) -> bool:
    try:
        key.encode()
    except UnicodeEncodeError:
        return False
    return True


def _encode_key(key: str) -> bytes:
    try:
        return key.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise RequestInvalid(f"bad key {_short_repr(key)}: it cannot be written in UTF-8") from None


def _as_path(key: str) -> str:
    return "/".join(segment for segment in _UNPRINTABLE_PATTERN.sub("", key).split("/") if segment)


def _explain_failure(
    key: object, failure: str, limits: EdgeConfigLimits, *, has_leading_slash: bool
) -> str:
    if not isinstance(key, str) or len(key) > limits.key_bytes_max:
        return failure
    if not key.strip("/"):
        return "the key is empty: write a path like site-7/fps"
    if _SURROGATE_ESCAPE_PATTERN.search(key):
        return (
            f"bad key {_short_repr(key)}: it is not UTF-8; is the terminal or file in"
            " another encoding?"
        )
    if _UNPRINTABLE_PATTERN.search(key):
        problem = "it contains a newline or another control character"
    elif key[0] == "/" and not has_leading_slash:
        problem = "it begins with a slash"
    elif key[-1] == "/":
        problem = "it ends with a slash"
    elif "//" in key:
        problem = "it contains two slashes in a row"
    else:
        return failure
    return (
        f"bad key {_short_repr(key)}: {problem}; write"
        f" {_short_repr('/' * has_leading_slash + _as_path(key))}"
    )


def _short_repr(key: str) -> str:
    return repr(key if len(key) <= _DISPLAY_LENGTH_MAX else f"{key[:_DISPLAY_LENGTH_MAX]}...")
