"""ASGI and WSGI middleware that carries each user's bookmark from one request to the next."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, MutableMapping
from typing import Any

from paxos.client.bookmark import CURRENT, Bookmark, current_bookmark
from paxos.web.exchange import Exchange
from paxos.web.frameworks import cover_flask, cover_starlette
from paxos.web.tokens import HEADER

_Message = MutableMapping[str, Any]
_FILE_WRAPPER_KEY = "wsgi.file_wrapper"
_BOOKMARK_KEY = "paxos.bookmark"
"""The key in a scope or environment by which an inner instance knows that an outer one serves."""


class Bookmarks:
    """ASGI middleware that makes bounded reads include what the same user has written or read.

    It covers reads with ``max_age`` or ``level="session"``, and watches, on every instance of the
    service. Default reads stay linearizable. Each response that has used the cluster carries a
    bookmark, as a cookie and in the header ``Paxos-Bookmark``. A caller without cookies sends that
    header back. A bookmark that cannot be checked costs one read barrier.

    In FastAPI and Starlette, it also covers the middleware that is added after it. Without a
    lifespan, it can move in front of that middleware only at the first request, which is then
    repeated with a 307 redirect if it has a bookmark. Add ``Bookmarks`` last to avoid this.

    **Callers.** Not every response has the header, so send the latest one. After parallel requests,
    send all their bookmarks, separated by commas. A request with ``Origin`` and no bookmark takes a
    barrier. To avoid that, let the script send the header, and list it in your CORS settings as
    allowed and as exposed. Within one site, ``credentials: "include"`` works too.

    Bookmarks need no secret. A forged or malformed one costs one barrier, and the response replaces
    it. So does one from another cluster or edge, from before a restore, or from a request whose
    command had an unknown outcome. A bookmark reveals the log position, and so your write rate.

    The cookie's name starts with ``paxos-``, and it is ``HttpOnly`` and ``SameSite=Lax``. A burst
    of requests leaves at most 57 such cookies, which the next response deletes. A request with more
    than 12 takes a barrier.

    **Caches.** A cache would replay an old bookmark, so a response to ``GET`` or ``HEAD`` that has
    used the cluster is either reusable or has a bookmark:

    - If it has no lifetime, or the request has written, it gets the bookmark and ``Cache-Control:
      private, no-cache``. An ``ETag`` still works, and ``no-store`` stays. A proxy's own header,
      such as ``CDN-Cache-Control`` or ``X-Accel-Expires``, forbids storing it.
    - If it has ``public`` or a lifetime, such as ``max-age`` or ``Expires``, it is unchanged, and
      what the user has read in it does not advance the bookmark.
    - If it has a lifetime and ``private``, it gets only the cookie.

    **Limits.** Only ``max_age`` bounds the staleness in these cases:

    - The response was lost, and its bookmark with it.
    - A restore has lost the write, or it took effect after its unknown outcome and the next
      barrier.
    - The call is in a streamed body, a WebSocket or a background task. It obeys the request's
      bookmark, but cannot advance it once the headers are sent. The same holds after the ``yield``
      of a FastAPI dependency, unless that has ``scope="function"``.
    - The call is in a thread that you have started. The bookmark is in a context variable, which
      ``asyncio.to_thread`` and the frameworks' pools pass on. For ``run_in_executor`` or your own
      pool, use ``contextvars.copy_context().run``.
    - The cookie is over a day old, or from another host name.
    - The responses to two parallel requests arrive in reverse order, and their log positions differ
      by a multiple of 19. They then set the same cookie, and the older one stays. Unique names
      would let a burst overflow the cookie header. ``Paxos-Bookmark`` has no such limit.
    - ``client.config`` reads an edge's copy, which a barrier does not refresh.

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
        if (bookmark := scope.get(_BOOKMARK_KEY)) is not None:
            return await self._call_app(bookmark, scope, receive, send)
        # Without a lifespan, the first requests have passed the middleware in front of this one.
        is_late = cover_starlette(scope.get("app"), self, Bookmarks)
        if scope["type"] not in ("http", "websocket"):
            return await self._app(scope, receive, send)
        exchange = _open_exchange(scope)
        if is_late and exchange.bookmark.claim is not None:
            return await _ask_to_repeat(scope, send)

        async def send_with_bookmark(message: _Message) -> None:
            if message["type"] == "http.response.start":
                if is_late:
                    exchange.assume_write()
                headers = exchange.finish(message["status"], [*message.get("headers", ())])
                message = {**message, "headers": headers}
            await send(message)

        scope[_BOOKMARK_KEY] = exchange.bookmark
        try:
            await self._call_app(exchange.bookmark, scope, receive, send_with_bookmark)
        finally:
            scope.pop(_BOOKMARK_KEY, None)

    async def _call_app(self, bookmark: Bookmark, scope: _Message, receive: Any, send: Any) -> None:
        token = CURRENT.set(bookmark)
        try:
            await self._app(scope, receive, send)
        finally:
            CURRENT.reset(token)


def _open_exchange(scope: _Message) -> Exchange:
    cookie = bookmark = origin = b""
    for name, value in scope.get("headers", ()):
        if name == b"cookie":
            cookie += b";" + value
        elif name == HEADER:
            bookmark += b"," + value
        elif name == b"origin":
            origin = value
    return Exchange(scope.get("method", ""), cookie=cookie, bookmark=bookmark, origin=origin)


async def _ask_to_repeat(scope: _Message, send: Any) -> None:
    """Make the client send its request again, because middleware has read without its bookmark."""
    if scope["type"] == "websocket":
        await send({"type": "websocket.close", "code": 1013})  # "try again later"
        return
    # A location of only a query keeps the path, whatever prefix a proxy has removed.
    headers = [(b"location", b"?" + scope.get("query_string", b"")), (b"content-length", b"0")]
    await send({"type": "http.response.start", "status": 307, "headers": headers})
    await send({"type": "http.response.body"})


class WSGIBookmarks:
    """The counterpart of ``Bookmarks`` for a WSGI application, such as Flask's or Django's.

    Around a Flask application's ``wsgi_app``, it also covers the middleware that wraps it later.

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
        cover_flask(app, _serve_wsgi)

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        """Serve one request."""
        return _serve_wsgi(self._app, environ, start_response)


def _serve_wsgi(
    app: Callable[[Any, Any], Iterable[bytes]], environ: dict[str, Any], start_response: Any
) -> Iterable[bytes]:
    if _BOOKMARK_KEY in environ and environ[_BOOKMARK_KEY] is current_bookmark():
        return app(environ, start_response)
    exchange = Exchange(
        environ["REQUEST_METHOD"],
        cookie=_encode(environ.get("HTTP_COOKIE", "")),
        bookmark=_encode(environ.get("HTTP_PAXOS_BOOKMARK", "")),
        origin=_encode(environ.get("HTTP_ORIGIN", "")),
    )
    bookmark = environ[_BOOKMARK_KEY] = exchange.bookmark

    def start_with_bookmark(status: str, headers: list[tuple[str, str]], *rest: Any) -> Any:
        old = [(_encode(name), _encode(value)) for name, value in headers]
        if (new := exchange.finish(int(status[:3]), old)) is not old:
            headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in new]
        return start_response(status, headers, *rest)

    files = _record_wrapped_files(environ)
    body = _call_with(bookmark, app, environ, start_with_bookmark)
    # These run no code of the application, and the server has fast paths for them.
    is_plain = type(body) in (list, environ.get(_FILE_WRAPPER_KEY))
    if is_plain or any(body is each for each in files):
        return body
    return _Body(bookmark, body)


def _record_wrapped_files(environ: dict[str, Any]) -> list[object]:
    """Return a list that collects the results of a file wrapper that is not a class.

    PEP 3333 promises only a callable. uWSGI's returns the file, and sends it efficiently only if it
    gets that object back. A class stays in place, because its server passes it to ``isinstance``.
    """
    files: list[object] = []
    wrap = environ.get(_FILE_WRAPPER_KEY)
    if wrap is not None and not isinstance(wrap, type):

        def wrap_and_record(*arguments: Any, **options: Any) -> object:
            files.append(wrap(*arguments, **options))
            return files[-1]

        environ[_FILE_WRAPPER_KEY] = wrap_and_record
    return files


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


def _call_with[R](bookmark: Bookmark, function: Callable[..., R], *arguments: Any) -> R:
    token = CURRENT.set(bookmark)
    try:
        return function(*arguments)
    finally:
        CURRENT.reset(token)


def _encode(header: str) -> bytes:
    return header.encode("latin-1", "replace")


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
        except TypeError, ValueError:  # the latter if it has no signature
            return False
        return True

    return takes(count) and not takes(instead_of)
