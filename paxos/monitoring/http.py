"""A minimal HTTP/1.1 server for GET and HEAD, with one request per connection.

It limits the number of connections, the request size and the connection lifetime, so that HTTP
clients cannot overload the node. No error in this server stops the node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple, NoReturn

import h11
import trio

from paxos.logging.setup import NodeLog
from paxos.monitoring.audience import Audience, Visit
from transports.address import Address, bind, bound_url
from transports.isolation import serve_isolated

CONNECTIONS_MAX = 16
"""Maximum number of open connections. Further ones are closed without a response."""

REQUEST_BYTES_MAX = 16 * 1024
"""Maximum size of the request line and headers. A browser with many cookies sends about 8 KiB."""

TIMEOUT_S = 5.0
"""Maximum lifetime of a connection. It is below Prometheus's default scrape timeout of 10 s."""

READ_CHUNK_BYTES = 4096


class Page(NamedTuple):
    """An HTTP response: status code, UTF-8 body and content type.

    ``policy`` is the value of the Content-Security-Policy header. ``public_text``, if any,
    replaces the body for a client that may see only the public paths.
    """

    status: int
    text: bytes
    kind: str = "text/plain; charset=utf-8"
    policy: str = "default-src 'none'"
    public_text: bytes = b""


class HttpServer:
    """Routes requests to handlers by path.

    Args:
        pages: The handler for each path.
        log: Receives the exceptions of handlers.
        audience: Who may see which path. By default, only this machine sees any.
    """

    def __init__(
        self,
        pages: dict[str, Callable[[], Awaitable[Page]]],
        log: NodeLog,
        audience: Audience | None = None,
    ) -> None:
        self._audience = audience or Audience()
        self._pages = pages
        self._log = log
        self._connection_count = 0

    async def run(
        self, address: Address, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Listen on an address and serve until canceled. ``nursery.start`` returns the bound URL.

        Raises:
            TransportError: Listening on the address failed.
        """
        sock = await bind(f"http://{address}", address, CONNECTIONS_MAX, None)
        task_status.started(bound_url("http", sock))
        await serve_isolated(sock, partial(self._serve, address.host, sock.getsockname()[0]))

    async def _serve(self, name: str, bound_ip: str, stream: trio.SocketStream) -> None:
        if self._connection_count >= CONNECTIONS_MAX:
            return
        self._connection_count += 1
        try:
            with trio.move_on_after(TIMEOUT_S):
                await self._respond(stream, partial(Visit.of, name, bound_ip, stream.socket))
        except h11.ProtocolError:
            pass  # the client disconnected, or cannot take a response
        finally:
            self._connection_count -= 1

    async def _respond(
        self, stream: trio.SocketStream, visit_of: Callable[[h11.Request], Visit]
    ) -> None:
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        request = None
        try:
            request = await _next_request(stream, http)
            if request is None:
                return
            page = await self._route_request(request, visit_of(request))
        except h11.RemoteProtocolError as error:
            page = Page(error.error_status_hint, f"invalid HTTP request: {error}\n".encode())
        headers = [
            ("Content-Type", page.kind),
            ("Content-Length", str(len(page.text))),
            ("Content-Security-Policy", page.policy),
            ("X-Content-Type-Options", "nosniff"),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
            *([("Allow", "GET, HEAD")] if page.status == 405 else []),
        ]
        response_head = http.send(h11.Response(status_code=page.status, headers=headers)) or b""
        is_head = request is not None and request.method == b"HEAD"
        await stream.send_all(response_head if is_head else response_head + page.text)
        await _drain_before_close(stream)

    async def _route_request(self, request: h11.Request, visit: Visit) -> Page:
        if request.method not in (b"GET", b"HEAD"):
            return Page(405, b"only GET and HEAD are allowed\n")
        path = request.target.partition(b"?")[0].decode("ascii", "replace")
        handler = self._pages.get(path)
        if handler is None:
            return Page(404, f"not found; available paths: {', '.join(self._pages)}\n".encode())
        if refusal := self._audience.refusal(visit, path):
            return Page(403, f"{refusal}\n".encode())
        try:
            page = await handler()
        except Exception as error:  # noqa: BLE001 - a handler must not stop the node
            self._log.error(
                "a page failed",
                code="http_handler_failed",
                path=path,
                why=f"{type(error).__name__}: {error}",
            )
            return Page(500, b"internal error; see the node's log\n")
        if page.public_text and not self._audience.sees_everything(visit):
            return page._replace(text=page.public_text)
        return page


async def _next_request(stream: trio.SocketStream, http: h11.Connection) -> h11.Request | None:
    """Return the request, or None if the connection closes first.

    Raises:
        h11.RemoteProtocolError: The request is malformed or too large.
    """
    while True:
        event = http.next_event()
        if event is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(READ_CHUNK_BYTES))
        else:
            return event if isinstance(event, h11.Request) else None


async def _drain_before_close(stream: trio.SocketStream) -> None:
    """Read and discard a limited amount of remaining input before the connection is closed.

    Closing a socket that has unread input could make the client lose the response.
    """
    await stream.send_eof()
    for _ in range(REQUEST_BYTES_MAX // READ_CHUNK_BYTES):
        if not await stream.receive_some(READ_CHUNK_BYTES):
            return
