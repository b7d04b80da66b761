"""An HTTP/1.1 client connection for JSON requests and streams of JSON lines.

It never retries, so the caller knows whether a request may have reached the server.
"""

from __future__ import annotations

import json
from typing import Any

import h11
import trio


class ConnectionLost(Exception):
    """The connection or the response ended early. The server may have executed the request."""


class JsonConnection:
    """A connection with at most one request in flight."""

    def __init__(self, stream: trio.SocketStream, authority: str) -> None:
        self._stream = stream
        self._authority = authority
        self._http = h11.Connection(h11.CLIENT)
        self._body = bytearray()

    @classmethod
    async def open(cls, host: str, port: int) -> JsonConnection:
        """Connect to a server.

        Raises:
            OSError: The connection could not be established.
        """
        return cls(await trio.open_tcp_stream(host, port), f"{host}:{port}")

    @property
    def is_reusable(self) -> bool:
        """Whether the last response is complete, and the server has not closed the connection."""
        is_done = self._http.our_state is h11.DONE and self._http.their_state is h11.DONE
        return is_done and not self._stream.socket.is_readable()

    def close(self) -> None:
        """Close the connection."""
        self._stream.socket.close()

    async def post(self, path: str, document: Any) -> int:
        """Send a request, and return the status of its response.

        Raises:
            ConnectionLost: No response arrived.
        """
        if self._http.our_state is h11.DONE:
            self._http.start_next_cycle()
        body = json.dumps(document).encode()
        headers = {
            "Host": self._authority,
            "Content-Type": "application/json",
            "Content-Length": str(len(body)),
        }
        request = h11.Request(method="POST", target=path, headers=list(headers.items()))
        events = (request, h11.Data(data=body), h11.EndOfMessage())
        try:
            await self._stream.send_all(b"".join(self._http.send(each) or b"" for each in events))
        except trio.BrokenResourceError as error:
            raise ConnectionLost(str(error)) from error
        while not isinstance(event := await self._next_event(), h11.Response):
            pass
        return event.status_code

    async def read_body(self) -> bytes:
        """Return the whole body of the response.

        Raises:
            ConnectionLost: The body is incomplete.
        """
        while isinstance(event := await self._next_event(), h11.Data):
            self._body += event.data
        body, self._body = bytes(self._body), bytearray()
        return body

    async def read_lines(self) -> list[bytes]:
        """Wait for a line of the body, and return all complete lines that have arrived.

        A canceled call loses no data.

        Raises:
            ConnectionLost: The response ended.
        """
        try:
            while True:
                has_line = b"\n" in self._body
                event = await self._next_event(wait=not has_line)
                if event is h11.NEED_DATA:
                    break
                if not isinstance(event, h11.Data):
                    raise ConnectionLost("the server ended the response")
                self._body += event.data
        except ConnectionLost:
            if b"\n" not in self._body:
                raise
            # The next call reports the end, after these lines have been delivered.
        *lines, self._body = self._body.split(b"\n")
        return [bytes(line) for line in lines]

    async def _next_event(self, *, wait: bool = True) -> object:
        if self._http.their_state not in (h11.SEND_RESPONSE, h11.SEND_BODY):
            raise ConnectionLost("the response has ended")
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                if not wait and not self._stream.socket.is_readable():
                    break
                self._http.receive_data(await self._stream.receive_some())
        except trio.BrokenResourceError as error:
            raise ConnectionLost(str(error)) from error
        except h11.RemoteProtocolError as error:
            is_closed = self._http.trailing_data[1]
            raise ConnectionLost("connection closed" if is_closed else str(error)) from error
        return event
