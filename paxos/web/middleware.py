"""ASGI and WSGI middleware that carries each user's bookmark from one request to the next."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, MutableMapping
from typing import Any, TypeVar

from paxos.client.bookmark import CURRENT, Bookmark
from paxos.web.tokens import HEADER, is_public, make_headers, parse

R = TypeVar("R")

_Message = MutableMapping[str, Any]
_READ_METHODS = ("GET", "HEAD")


class Bookmarks:
    """ASGI middleware that makes bounded reads include what the same user has written or read.

    It covers reads with ``max_age`` or ``level="session"``, and watches, on every instance of the
    service. Default reads stay linearizable. Each response that has used the cluster carries a
    bookmark, as a cookie and in the header ``Paxos-Bookmark``. A caller without cookies sends that
    header back. A bookmark that cannot be checked costs one read barrier.

    Args:
        app: The ASGI application.

    Raises:
        TypeError: ``app`` is a WSGI application.
    """

    def __init__(self, app: Callable[[Any, Any, Any], Awaitable[None]]) -> None:
        _refuse_django_handler(app)
        if _takes_only(app, 2, instead_of=3):
            raise TypeError(f"{app!r} is a WSGI application: use paxos.web.WSGIBookmarks")
        self._app = app

    async def __call__(self, scope: _Message, receive: Any, send: Any) -> None:
        """Serve one request."""
        if scope["type"] == "lifespan":
            return await self._app(scope, receive, send)
        cookie_header = bookmark_header = b""
        for name, value in scope["headers"]:
            if name == b"cookie":
                cookie_header += b";" + value
            elif name == HEADER:
                bookmark_header += b"," + value
        claim, cookies = parse(cookie_header, bookmark_header)
        bookmark = Bookmark(claim)

        def send_with_bookmark(message: _Message) -> Any:
            if message["type"] == "http.response.start" and bookmark.clients:
                headers = [*message.get("headers", ())]
                is_read = scope["method"] in _READ_METHODS
                for name, value in headers if is_read else ():
                    if name.lower() == b"cache-control" and is_public(value):
                        break
                else:
                    headers += make_headers(bookmark.next_claim(), cookies, is_read=is_read)
                message = {**message, "headers": headers}
            return send(message)

        token = CURRENT.set(bookmark)
        try:
            await self._app(scope, receive, send_with_bookmark)
        finally:
            CURRENT.reset(token)


class WSGIBookmarks:
    """The counterpart of ``Bookmarks`` for a WSGI application, such as Flask's or Django's.

    Args:
        app: The WSGI application.

    Raises:
        TypeError: ``app`` is an ASGI application.
    """

    def __init__(self, app: Callable[[Any, Any], Iterable[bytes]]) -> None:
        _refuse_django_handler(app)
        if _takes_only(app, 3, instead_of=2):
            raise TypeError(f"{app!r} is an ASGI application: use paxos.web.Bookmarks")
        self._app = app

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        """Serve one request."""
        claim, cookies = parse(
            _encode(environ.get("HTTP_COOKIE", "")), _encode(environ.get("HTTP_PAXOS_BOOKMARK", ""))
        )
        bookmark = Bookmark(claim)
        is_read = environ["REQUEST_METHOD"] in _READ_METHODS

        def start_with_bookmark(status: str, headers: list[tuple[str, str]], *rest: Any) -> Any:
            if bookmark.clients and not (is_read and _has_public_header(headers)):
                added = make_headers(bookmark.next_claim(), cookies, is_read=is_read)
                headers = [*headers, *((name.decode(), value.decode()) for name, value in added)]
            return start_response(status, headers, *rest)

        body = _call_with(bookmark, self._app, environ, start_with_bookmark)
        # These run no code of the application, and the server has fast paths for them.
        if type(body) in (list, environ.get("wsgi.file_wrapper")):
            return body
        return _Body(bookmark, body)


class _Body:
    """A response body that is produced with the request's bookmark, in whichever thread."""

    def __init__(self, bookmark: Bookmark, body: Iterable[bytes]) -> None:
        self._bookmark = bookmark
        self._body = body

    def __iter__(self) -> Iterator[bytes]:
        chunks = _call_with(self._bookmark, iter, self._body)
        while (chunk := _call_with(self._bookmark, next, chunks, None)) is not None:
            yield chunk

    def close(self) -> None:
        if (close := getattr(self._body, "close", None)) is not None:
            _call_with(self._bookmark, close)


def _call_with(bookmark: Bookmark, function: Callable[..., R], *arguments: Any) -> R:
    token = CURRENT.set(bookmark)
    try:
        return function(*arguments)
    finally:
        CURRENT.reset(token)


def _encode(header: str) -> bytes:
    return header.encode("latin-1", "replace")


def _has_public_header(headers: list[tuple[str, str]]) -> bool:
    return any(
        name.lower() == "cache-control" and is_public(_encode(text)) for name, text in headers
    )


def _refuse_django_handler(app: Callable[..., object]) -> None:
    if _takes_only(app, 1, instead_of=2):
        raise TypeError(
            f"{app!r} takes a request, so this middleware cannot be in Django's MIDDLEWARE: wrap"
            " the application in wsgi.py or asgi.py instead"
        )


def _takes_only(app: Callable[..., object], count: int, *, instead_of: int) -> bool:
    """Whether ``app`` can be called with ``count`` arguments, but not with ``instead_of``."""

    def takes(count: int) -> bool:
        try:
            inspect.signature(app).bind(*range(count))
        except (TypeError, ValueError):  # the latter if it has no signature
            return False
        return True

    return takes(count) and not takes(instead_of)
