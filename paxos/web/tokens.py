"""Bookmarks in HTTP headers: the token ``paxos-TAG-SLOT``, as a header and as a cookie's name.

The slot is in the cookie's *name*, so a late response cannot overwrite a newer bookmark. Each
response sets at most one cookie, and deletes those that its request carried. Of a user's text, only
what matches ``_TOKEN`` is ever used or sent back.
"""

from __future__ import annotations

import re

from paxos.client.bookmark import Claim
from paxos.support import simulation

HEADER = b"paxos-bookmark"

DELETIONS_MAX = 32
"""The cookies that one response deletes, because proxies limit the size of its headers."""

_TOKEN = rb"(paxos-([0-9a-f]{8}|unknown)-([0-9]{1,19}))"
_HEADER_TOKEN = re.compile(_TOKEN)
_find_cookies = re.compile(_TOKEN + rb"=").findall

# If a burst of responses fills the browser's jar, the priority makes Chromium evict these first.
_SET_COOKIE = b"%s=1; Max-Age=86400; Path=/; HttpOnly; SameSite=Lax; Priority=Low"
_DELETE_COOKIE = b"%s=; Max-Age=0; Path=/"

Token = tuple[bytes, bytes, bytes]
"""A token's text, tag and digits."""


def parse(cookie_header: bytes, bookmark_header: bytes) -> tuple[Claim | None, list[Token]]:
    """Return the claim of a request with these headers, and the tokens among its cookies."""
    tokens = cookies = _find_cookies(cookie_header)
    if bookmark_header:
        tokens = cookies.copy()
        for text in bookmark_header.split(b","):
            if match := _HEADER_TOKEN.fullmatch(text.strip()):
                tokens.append(match.groups())
            elif text.strip():
                return Claim(), cookies
    if not tokens:
        return None, cookies
    tag, slot = tokens[0][1], 0
    for _, other_tag, digits in tokens:
        if other_tag != tag:
            return Claim(), cookies
        slot = max(slot, int(digits))
    return Claim(tag, slot), cookies  # no cluster has the tag "unknown"


def make_headers(claim: Claim, cookies: list[Token]) -> list[tuple[bytes, bytes]]:
    """Return the headers of a response that replaces ``cookies`` with ``claim``."""
    if claim.tag is None:  # unique, so that a late response cannot delete it
        token = b"paxos-unknown-%d" % int.from_bytes(simulation.random_bytes(4))
    else:
        token = b"paxos-%s-%d" % (claim.tag, claim.slot)
    headers, is_new = [(HEADER, token)], True
    for name, _, _ in cookies[:DELETIONS_MAX]:
        if name == token:
            is_new = False
        else:
            headers.append((b"set-cookie", _DELETE_COOKIE % name))
    if is_new:
        headers.append((b"set-cookie", _SET_COOKIE % token))
    return headers


def is_public(cache_control: bytes) -> bool:
    """Whether a response is meant for shared caches, which a cookie would defeat."""
    directives = {each.partition(b"=")[0].strip() for each in cache_control.lower().split(b",")}
    return b"public" in directives or b"s-maxage" in directives
