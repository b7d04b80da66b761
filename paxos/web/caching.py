"""The headers that let HTTP caches reuse a response: RFC 9111, and RFC 9213 for CDNs."""

from __future__ import annotations

import time
from email.utils import mktime_tz, parsedate_tz
from enum import Enum, auto

Headers = list[tuple[bytes, bytes]]

_CACHE_CONTROL = b"cache-control"
_NGINX_EXPIRES = b"x-accel-expires"
_POLICY_SUFFIXES = (_CACHE_CONTROL, b"surrogate-control", _NGINX_EXPIRES)
"""These match ``CDN-Cache-Control`` too. A proxy prefers its own header to the general one."""

_LIFETIMES = (b"max-age", b"s-maxage", b"stale-while-revalidate", b"stale-if-error")


class Reuse(Enum):
    """The caches that may reuse a response."""

    NONE = auto()
    PRIVATE = auto()
    SHARED = auto()


def intended_reuse(headers: Headers) -> Reuse:
    """Return the reuse that a response asks for. A lifetime that a cache guesses does not count."""
    control, expires = b"", b""
    for spelling, value in headers:
        if (name := spelling.lower()) == _CACHE_CONTROL:
            control += b"," + value
        elif name == b"expires":
            expires = value
        elif name.endswith(_POLICY_SUFFIXES):
            policy = b"max-age=" + value if name == _NGINX_EXPIRES else value
            if _has_lifetime(_parse_directives(policy)):
                return Reuse.SHARED
    if not control and not expires:
        return Reuse.NONE
    directives = _parse_directives(control)
    if b"public" in directives:  # even if a shared cache must revalidate it
        return Reuse.SHARED
    # With an argument, "no-cache" and "private" apply only to the headers that they name.
    if b"no-store" in directives or directives.get(b"no-cache") == b"":
        return Reuse.NONE
    if _has_lifetime(directives) or (b"max-age" not in directives and _is_in_future(expires)):
        return Reuse.PRIVATE if directives.get(b"private") == b"" else Reuse.SHARED
    return Reuse.NONE


def forbid_reuse(headers: Headers) -> Headers:
    """Return headers with which only a browser stores the response, and revalidates it each time.

    Without them, a cache may guess a lifetime, for example from ``Last-Modified``. A proxy's own
    header stays, in its strictest form, because that proxy may ignore ``Cache-Control``.
    """
    kept, policy = [], b"private, no-cache"
    for name, value in headers:
        if name.lower() == _CACHE_CONTROL:
            for each in _parse_directives(value):
                policy += b", " + each if each in (b"no-store", b"no-transform") else b""
        elif name.lower() == _NGINX_EXPIRES:
            kept.append((name, b"0"))
        elif name.lower().endswith(_POLICY_SUFFIXES):
            kept.append((name, _forbid_storing(value)))
        else:
            kept.append((name, value))
    return [*kept, (_CACHE_CONTROL, policy)]


def _forbid_storing(policy: bytes) -> bytes:
    """Replace the directives about reuse. Others stay, such as ``content="ESI/1.0"``."""
    replaced = {b"", b"public", b"no-store", *_LIFETIMES}
    others = (each for each in policy.split(b",") if replaced.isdisjoint(_parse_directives(each)))
    return b", ".join((b"no-store", *map(bytes.strip, others)))


def _parse_directives(policy: bytes) -> dict[bytes, bytes]:
    parts = (each.partition(b"=") for each in policy.lower().split(b","))
    return {name.strip(): argument.strip(b' \t"') for name, _, argument in parts}


def _has_lifetime(directives: dict[bytes, bytes]) -> bool:
    return any(directives.get(name, b"").strip(b"0") for name in _LIFETIMES)


def _is_in_future(http_date: bytes) -> bool:
    """Whether a date is valid and still to come. ``Expires: 0`` means "already expired"."""
    fields = parsedate_tz(http_date.decode("latin-1"))
    try:
        return fields is not None and mktime_tz(fields) > time.time()
    except ValueError, OverflowError:  # the year is out of range
        return False
