"""The bookmark of one HTTP request and its response, whether the server speaks ASGI or WSGI.

A cache stores a response with its headers (RFC 9111). A replayed bookmark would replace a newer one
at the client, and a replayed ``Set-Cookie`` could delete another user's. So a response is either
reusable or has a bookmark. The application chooses the first by giving it a lifetime, unless the
request has written: that bookmark must reach the user.
"""

from __future__ import annotations

from paxos.client.bookmark import Bookmark, Claim
from paxos.web.caching import Headers, Reuse, forbid_reuse, intended_reuse
from paxos.web.tokens import HEADER, UNKNOWN, make_headers, parse

_NOT_MODIFIED = 304


class Exchange:
    """Reads a request's bookmark from these of its headers, and adds the next one to the response.

    Attributes:
        bookmark: The bookmark with which the application must run.
    """

    __slots__ = ("_cookies", "_has_header", "_is_cacheable", "bookmark")

    def __init__(self, method: str, *, cookie: bytes, bookmark: bytes, origin: bytes) -> None:
        claim, self._cookies = parse(cookie, bookmark)
        if claim is None and origin:
            # By default, a script's request to another origin neither stores nor sends cookies.
            # So this may be a user who has just written.
            claim = Claim()
        self.bookmark = Bookmark(claim)
        self._has_header = bool(bookmark)
        self._is_cacheable = method in ("GET", "HEAD")

    def assume_write(self) -> None:
        """Make the user's next bounded read take a barrier, because a write may go unnoticed."""
        self.bookmark.claim, self.bookmark.has_written = Claim(), True

    def finish(self, status: int, headers: Headers) -> Headers:
        """Return a response's headers with as much of the bookmark as no cache can replay."""
        bookmark = self.bookmark
        if bookmark.clients or bookmark.has_written:
            is_read = self._is_cacheable and not bookmark.has_written
            added = make_headers(bookmark.next_claim(), self._cookies, is_read=is_read)
            reuse = intended_reuse(headers) if is_read else Reuse.NONE
            if reuse is Reuse.NONE:
                return (forbid_reuse(headers) if self._is_cacheable else headers) + added
            if reuse is Reuse.PRIVATE:  # a browser does not apply a cached Set-Cookie again
                headers = headers + [each for each in added if each[0] != HEADER]
        if status == _NOT_MODIFIED and self._has_header:
            # A cache keeps each stored header that a 304 lacks, so replace the old bookmark.
            return [*headers, (HEADER, UNKNOWN)]
        return headers
