"""An HTTP proxy in front of the test's S3 server, which records and disturbs requests."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple


class Request(NamedTuple):
    """A request. Its kind is its method, or "LIST", or "DELETE" for ``DeleteObjects`` too."""

    kind: str
    path: str
    headers: dict[str, str]
    at: float = 0.0  # when it was answered


Reply = tuple[int, bytes]


class Proxy(ThreadingHTTPServer):
    """Forwards each request for which ``interfere`` returns no reply. It may edit the headers."""

    def __init__(self, target: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.target = target
        self.interfere: Callable[[Request], Reply | None] = lambda _: None
        self.upload_bytes_per_s = float("inf")
        self.uplink = threading.Lock()
        self.requests: list[Request] = []

    def handle_error(self, *_: object) -> None:
        """Ignore clients that have given up."""


@contextmanager
def s3_proxy(target: int) -> Iterator[Proxy]:
    with Proxy(target) as proxy:
        thread = threading.Thread(target=proxy.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            thread.join()


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Proxy

    def log_message(self, *_: object) -> None:
        pass

    def _read_body(self) -> bytes:
        body, size = bytearray(), int(self.headers["Content-Length"] or 0)
        while len(body) < size:
            if not (chunk := self.rfile.read(min(size - len(body), 16_384))):
                raise ConnectionError
            body += chunk
            with self.server.uplink:
                time.sleep(len(chunk) / self.server.upload_bytes_per_s)  # the link's speed
        return bytes(body)

    def _forward(self) -> None:
        query, body = self.path.partition("?")[2], self._read_body()
        kind = "LIST" if "list-type" in query else self.command
        request = Request("DELETE" if query.startswith("delete") else kind, self.path, {})
        request.headers.update(self.headers)
        if reply := self.server.interfere(request):
            (status, data), headers = reply, []
        else:
            with closing(HTTPConnection("127.0.0.1", self.server.target)) as connection:
                connection.request(self.command, self.path, body, request.headers)
                response = connection.getresponse()
                status, data, headers = response.status, response.read(), response.getheaders()
        self.server.requests.append(request._replace(at=time.time()))
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "date", "server"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_DELETE = _forward
