"""Bookmarks in HTTP headers: the token ``paxos-TAG-SLOT``, as a header and in a cookie.

With one cookie name, a late response would overwrite a newer bookmark. With a name for each slot,
a burst of requests would fill the jar, and servers refuse such a header. So a name has a *lane*,
one of a fixed number, and a *generation*, one above that of the request's cookies. For example,
``paxos-7w3`` is lane 3 for writes, in generation 7. The highest slot of all cookies counts.

Two responses share a name only if their requests carried the same generation, both or neither
wrote, and their slots differ by a multiple of ``LANES``. Each response deletes the cookies that its
request carried. Of a user's text, only what matches the patterns here is ever used or sent back.

A bookmark's slot comes from the user, so it is only compared with slots that exist. If a replica
waited for it, a forged one would hold reads until their timeout.
"""

from __future__ import annotations

import re

from paxos.client.bookmark import Claim
from paxos.support import simulation

HEADER = b"paxos-bookmark"

UNKNOWN = b"paxos-unknown-0"
"""The token that only a barrier meets."""

LANES = 19
"""The lanes of each kind: for reads, for writes, and for unknown slots."""

DELETIONS_MAX = 3 * LANES
"""The cookies that one response deletes, because proxies limit the size of its headers."""

TRUSTED_COOKIES_MAX = 12
"""More cookies than these cost a barrier, because their responses have probably shared lanes."""

_GENERATIONS = 10**9
_TOKEN = re.compile(rb"paxos-([0-9a-f]{8}|unknown)-([0-9]{1,19})")
_find_cookies = re.compile(rb"(paxos-([0-9]{1,9})[rwu][0-9]{1,2})=([^;,]*)").findall

_SET_COOKIE = b"paxos-%d%s%d=%s; Max-Age=86400; Path=/; HttpOnly; SameSite=Lax"
_DELETE_COOKIE = b"%s=; Max-Age=0; Path=/"

Cookie = tuple[bytes, bytes, bytes]
"""A cookie's name, generation and value."""


def parse(cookie_header: bytes, bookmark_header: bytes) -> tuple[Claim | None, list[Cookie]]:
    """Return the claim of a request with these headers, and its bookmark cookies."""
    cookies = _find_cookies(cookie_header)
    if len(cookies) > TRUSTED_COOKIES_MAX:
        return Claim(), cookies
    texts = [value for _, _, value in cookies]
    if bookmark_header:
        texts += filter(bytes.strip, bookmark_header.split(b","))
    claim = None
    for text in texts:
        match = _TOKEN.fullmatch(text.strip())
        if match is None or (claim is not None and match[1] != claim.tag):
            return Claim(), cookies
        if claim is None or int(match[2]) > claim.slot:
            claim = Claim(match[1], int(match[2]))  # no cluster has the tag "unknown"
    return claim, cookies


def make_headers(
    claim: Claim, cookies: list[Cookie], *, is_read: bool
) -> list[tuple[bytes, bytes]]:
    """Return the headers of a response that replaces ``cookies`` with ``claim``."""
    if claim.tag is None:
        token, kind, number = UNKNOWN, b"u", int.from_bytes(simulation.random_bytes(2))
    else:
        token = b"paxos-%s-%d" % (claim.tag, claim.slot)
        kind, number = b"r" if is_read else b"w", claim.slot
    # An unknown slot is always set again, because a parallel barrier may delete the old cookie.
    headers, is_new, generation = [(HEADER, token)], True, 0
    for name, _, value in cookies[:DELETIONS_MAX]:
        if is_new and value == token and claim.tag is not None:
            is_new = False
        else:
            headers.append((b"set-cookie", _DELETE_COOKIE % name))
    if is_new:
        if cookies:
            generation = (max(int(digits) for _, digits, _ in cookies) + 1) % _GENERATIONS
        headers.append((b"set-cookie", _SET_COOKIE % (generation, kind, number % LANES, token)))
    return headers
