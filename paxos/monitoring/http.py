"""GET and HEAD over HTTP/1.1, for a few small pages: one request per connection.

Owns the bounds that keep whoever asks from costing a node anything: how many connections, how large
a request, how long both take. Knows nothing of what the pages say. Nothing that happens here ends
the node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple, NoReturn

import h11
import trio

from paxos.logging.setup import NodeLog
from transports.address import Address, bind, bound_url
from transports.isolation import serve_isolated

CONNECTIONS_MAX = 16
"""Open at once; one more is closed unheard. A few monitors ask every few seconds."""

REQUEST_BYTES_MAX = 16 * 1024
"""A request line and its headers; browsers with many cookies send some 8 KiB."""

TIMEOUT_S = 5.0
"""From the connection to its end: below the 10 s after which Prometheus gives up."""

READ_BYTES = 4096


class Page(NamedTuple):
    """An answer: a status code of HTTP, a text in UTF-8, and what kind of text it is.

    ``policy`` says what a browser may load and run for it.
    """

    status: int
    text: bytes
    kind: str = "text/plain; charset=utf-8"
    policy: str = "default-src 'none'"


class HttpServer:
    """Serves pages by their path.

    Args:
        pages: What makes each page, by its path.
        log: For what a page raised.
    """

    def __init__(self, pages: dict[str, Callable[[], Awaitable[Page]]], log: NodeLog) -> None:
        self._pages = pages
        self._log = log
        self._connections = 0

    async def run(
        self, where: Address, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Listen on an address, and serve until cancelled. Starts with the URL that was bound.

        Raises:
            TransportError: It cannot be listened on.
        """
        sock = await bind(f"http://{where}", where, CONNECTIONS_MAX)
        task_status.started(bound_url("http", sock))
        await serve_isolated(sock, self._serve)

    async def _serve(self, stream: trio.SocketStream) -> None:
        if self._connections >= CONNECTIONS_MAX:
            return
        self._connections += 1
        try:
            with trio.move_on_after(TIMEOUT_S):
                await self._answer(stream)
        except h11.ProtocolError:
            pass  # it went before it had its answer, or listens to none
        finally:
            self._connections -= 1

    async def _answer(self, stream: trio.SocketStream) -> None:
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        request = None
        try:
            request = await _next_request(stream, http)
            if request is None:
                return
            page = await self._page_for(request)
        except h11.RemoteProtocolError as error:
            page = Page(error.error_status_hint, f"no request of HTTP: {error}\n".encode())
        headers = [
            ("Content-Type", page.kind),
            ("Content-Length", str(len(page.text))),
            ("Content-Security-Policy", page.policy),
            ("X-Content-Type-Options", "nosniff"),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
            *([("Allow", "GET, HEAD")] if page.status == 405 else []),
        ]
        answer = http.send(h11.Response(status_code=page.status, headers=headers)) or b""
        is_head = request is not None and request.method == b"HEAD"
        await stream.send_all(answer if is_head else answer + page.text)
        await _close_politely(stream)

    async def _page_for(self, request: h11.Request) -> Page:
        if request.method not in (b"GET", b"HEAD"):
            return Page(405, b"only GET and HEAD\n")
        path = request.target.partition(b"?")[0].decode("ascii", "replace")
        make = self._pages.get(path)
        if make is None:
            return Page(404, f"there are: {', '.join(self._pages)}\n".encode())
        try:
            return await make()
        except Exception as error:  # noqa: BLE001 - a node goes on, whatever is wrong with a page
            self._log.error("a page failed", path=path, why=f"{type(error).__name__}: {error}")
            return Page(500, b"this page failed; the node's log says why\n")


async def _next_request(stream: trio.SocketStream, http: h11.Connection) -> h11.Request | None:
    """Return the request, or None if the connection ends before it.

    Raises:
        h11.RemoteProtocolError: It is none, or too large.
    """
    while True:
        event = http.next_event()
        if event is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(READ_BYTES))
        else:
            return event if isinstance(event, h11.Request) else None


async def _close_politely(stream: trio.SocketStream) -> None:
    """Take the rest of what was sent, up to a bound: a reset would take the answer with it."""
    await stream.send_eof()
    for _ in range(REQUEST_BYTES_MAX // READ_BYTES):
        if not await stream.receive_some(READ_BYTES):
            return
