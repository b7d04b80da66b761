"""The checks that an ASGI server, such as uvicorn, applies to the messages of a response."""

from __future__ import annotations

import re
from typing import Any

_NAME = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-zA-Z]+")
_FORBIDDEN_IN_VALUE = re.compile(rb"[\0\r\n]")


class ResponseInvalid(RuntimeError):
    """An application has sent what a real server refuses."""


class Response:
    """The progress of one response.

    Attributes:
        has_started: Whether the status was sent.
        is_complete: Whether the end of the body was sent.
    """

    def __init__(self, method: str) -> None:
        self.has_started = self.is_complete = False
        self._is_head = method == "HEAD"
        self._status = 0
        self._bytes_left: int | None = None

    @property
    def _allows_body(self) -> bool:
        return self._status not in (204, 304)

    def accept(self, message: dict[str, Any]) -> dict[str, Any]:
        """Return a message as the client gets it, or raise ``ResponseInvalid``."""
        expected = "http.response.body" if self.has_started else "http.response.start"
        if self.is_complete or message["type"] != expected:
            state = "the response is complete" if self.is_complete else f"{expected} is due"
            raise ResponseInvalid(f"the application sent {message['type']}, but {state}")
        return self._accept_body(message) if self.has_started else self._accept_start(message)

    def _accept_start(self, message: dict[str, Any]) -> dict[str, Any]:
        headers = list(message.get("headers", ()))
        self._status = message["status"]
        if self._status not in range(100, 600):
            raise ResponseInvalid(f"HTTP does not allow the status {self._status!r}")
        for pair in headers:
            name, value = (each.encode() if isinstance(each, str) else each for each in pair)
            if not _NAME.fullmatch(name) or _FORBIDDEN_IN_VALUE.search(value):
                raise ResponseInvalid(f"HTTP does not allow the header {name!r}: {value!r}")
            if name.lower() == b"content-length" and self._allows_body and not self._is_head:
                self._bytes_left = int(value)
        self.has_started = True
        return message | {"headers": headers}

    def _accept_body(self, message: dict[str, Any]) -> dict[str, Any]:
        body, is_last = message.get("body", b""), not message.get("more_body", False)
        if not isinstance(body, bytes | bytearray | memoryview):
            raise ResponseInvalid(f"a response's body must be bytes, not {type(body).__name__}")
        if body and not (self._allows_body or self._is_head):
            raise ResponseInvalid(f"the status {self._status} allows no body, but one was sent")
        if self._bytes_left is not None:
            self._bytes_left -= len(body)
            if self._bytes_left < 0 or (is_last and self._bytes_left):
                fault = "longer" if self._bytes_left < 0 else "shorter"
                raise ResponseInvalid(f"the response's body is {fault} than its Content-Length")
        self.is_complete = is_last
        return message | {"body": b""} if self._is_head else message
