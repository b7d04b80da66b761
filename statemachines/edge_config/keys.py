"""Client-side validation of keys and prefixes, with a suggested correction.

The replicas' own errors (in ``statemachines.edge_config.format``) are replicated state, so they
must stay the same in every release. This module produces more helpful messages before a request is
sent. Reads are validated too, because an invalid key could never match anything.
"""

from __future__ import annotations

import re

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.format import EdgeConfigLimits, check_key, check_pattern

_UNSEEN = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
_UNDECODED = re.compile(r"[\udc80-\udcff]")  # Python's surrogate escapes for non-UTF-8 bytes
_SHOWN_MAX = 60


def key_fault(key: str, limits: EdgeConfigLimits) -> str | None:
    """Return an error message with a suggested fix if ``key`` is invalid, else None."""
    try:
        check_key(key, limits)
    except CommandFailed as failure:
        return _explained(key, str(failure), limits)
    return None


def prefix_fault(prefix: str, limits: EdgeConfigLimits) -> str | None:
    """Return an error message with a suggested fix if no key can match ``prefix``, else None."""
    try:
        check_pattern(prefix, limits)
    except CommandFailed as failure:
        return str(failure)
    if prefix[:1] != "/" and "//" not in prefix:
        return None
    meant = re.sub("/+", "/", prefix).removeprefix("/")
    advice = f"write {meant!r}" if meant else "leave it out for all keys"
    return f"no key begins with {_shown(prefix)}: a key has no leading or double slash; {advice}"


def _explained(key: object, failure: str, limits: EdgeConfigLimits) -> str:
    if not isinstance(key, str) or len(key) > limits.key_bytes_max:
        return failure
    if not key.strip("/"):
        return "the key is empty: write a path like site-7/fps"
    if _UNDECODED.search(key):
        return (
            f"bad key {_shown(key)}: it is not UTF-8; is the terminal or file in another encoding?"
        )
    meant = "/".join(segment for segment in _UNSEEN.sub("", key).split("/") if segment)
    if _UNSEEN.search(key):
        wrong = "it contains a newline or another control character"
    elif key[0] == "/":
        wrong = "it begins with a slash"
    elif key[-1] == "/":
        wrong = "it ends with a slash"
    elif "//" in key:
        wrong = "it contains two slashes in a row"
    else:
        return failure
    return f"bad key {_shown(key)}: {wrong}; write {_shown(meant)}"


def _shown(key: str) -> str:
    return repr(key if len(key) <= _SHOWN_MAX else f"{key[:_SHOWN_MAX]}...")
