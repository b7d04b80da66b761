"""The interface between the protocols and the services: calls, handlers and status codes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any


class StatusCode(IntEnum):
    """A gRPC status code."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class RpcError(Exception):
    """The status with which a call fails. etcd's clients match both the code and the text."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


@dataclass(slots=True, eq=False)
class Connection:
    """One TCP connection, shared by its calls.

    Attributes:
        tls: Whether the connection is encrypted.
        peer: What the TLS handshake proved about the client, or None.
        state: Data that the handlers keep for the lifetime of the connection.
        remote: The client's IP address.
        local: The `host:port` at which the gateway accepted the connection.
    """

    tls: bool = False
    peer: Any = None
    state: dict[Any, Any] = field(default_factory=dict)
    remote: str = ""
    local: str = ""


@dataclass(slots=True, eq=False)
class Call:
    """One gRPC call or JSON request.

    Attributes:
        connection: The connection that carries the call.
        authority: The `host:port` that the client addressed, or "" if it named none.
        metadata: The request headers, by lower-case name.
        query: The parameters in the URL of a page.
    """

    connection: Connection
    authority: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict)
    query: Mapping[str, list[str]] = field(default_factory=dict)


# An instance of a class in `messages`. These classes are built at import, so they have no stubs.
type Message = Any
# Sends one response. It blocks while the client does not read. Tasks may share it.
type SendResponse = Callable[[Message], Awaitable[None]]
type UnaryHandler = Callable[[Call, Message], Awaitable[Message]]
# Watch, LeaseKeepAlive and Observe. The requests end when the client has finished sending, and the
# call ends when the handler returns.
type StreamHandler = Callable[[Call, AsyncIterator[Message], SendResponse], Awaitable[None]]
# By gRPC path, such as "/etcdserverpb.KV/Put".
type Handlers = Mapping[str, UnaryHandler | StreamHandler]
# Answers a GET request with an HTTP status and a JSON object or plain text.
type PageHandler = Callable[[Call], Awaitable[tuple[int, Mapping[str, Any] | str]]]
# By URL path, such as "/version".
type PageHandlers = Mapping[str, PageHandler]
