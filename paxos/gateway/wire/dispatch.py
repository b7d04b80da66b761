"""The routing of requests to handlers, and the course of a gRPC or JSON call."""

from __future__ import annotations

import math
import traceback
from abc import ABC, abstractmethod
from collections.abc import Mapping
from http import HTTPStatus
from typing import cast
from urllib.parse import parse_qs

import trio

from paxos.gateway.wire import grpc_format, json_format
from paxos.gateway.wire.exchange import Exchange, Headers
from paxos.gateway.wire.methods import (
    METHODS_BY_PATH,
    METHODS_BY_ROUTE,
    PARTIAL_SERVICE_PREFIXES,
    Method,
)
from paxos.gateway.wire.rpc import (
    Call,
    Handlers,
    Message,
    PageHandler,
    PageHandlers,
    RpcError,
    StatusCode,
    StreamHandler,
    UnaryHandler,
)
from paxos.logging.setup import logger

_GRPC_HEADERS: Headers = ((b"content-type", b"application/grpc"),)
_GRPC_OK_TRAILERS: Headers = ((b"grpc-status", b"0"),)
_JSON_HEADERS: Headers = ((b"content-type", b"application/json"),)
_TEXT_HEADERS: Headers = ((b"content-type", b"text/plain; charset=utf-8"),)
_GRPC_CONTENT_TYPES = frozenset({"application/grpc", "application/grpc+proto"})


async def handle_request(handlers: Handlers, pages: PageHandlers, exchange: Exchange) -> None:
    """Read a request, run its handler and send the response."""
    path = exchange.path
    if "origin" in exchange.headers:
        # Only a browser sends it, and any web page can POST to a loopback port. Even an origin that
        # equals the host is foreign: the gateway serves no page, and a site's name can resolve to
        # 127.0.0.1 (DNS rebinding).
        _reject(exchange, HTTPStatus.FORBIDDEN, ": cross-origin requests are not allowed")
    elif exchange.headers.get("content-type", "").partition(";")[0] in _GRPC_CONTENT_TYPES:
        if not exchange.has_trailers:
            _reject(exchange, HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, ": gRPC requires HTTP/2")
        elif _check_method(exchange, "POST"):
            await _GrpcCall(exchange, METHODS_BY_PATH.get(path)).run(handlers)
    elif path in pages:
        if _check_method(exchange, "GET"):
            await _serve_page(exchange, pages[path])
    elif path not in METHODS_BY_ROUTE and not path.startswith(PARTIAL_SERVICE_PREFIXES):
        _reject(exchange, HTTPStatus.NOT_FOUND)
    elif _check_method(exchange, "POST"):
        await _JsonCall(exchange, METHODS_BY_ROUTE.get(path)).run(handlers)
    await exchange.flush()


def _check_method(exchange: Exchange, verb: str) -> bool:
    """Return whether the request has this HTTP method, and reject it otherwise."""
    if exchange.verb != verb:
        _reject(exchange, HTTPStatus.METHOD_NOT_ALLOWED, headers=((b"allow", verb.encode()),))
    return exchange.verb == verb


def _reject(
    exchange: Exchange, status: HTTPStatus, detail: str = "", headers: Headers = ()
) -> None:
    _respond(exchange, status, _TEXT_HEADERS + headers, f"{status.phrase}{detail}\n".encode())


def _respond(exchange: Exchange, status: int, headers: Headers, body: bytes) -> None:
    exchange.start(status, (*headers, (b"content-length", b"%d" % len(body))))
    if exchange.verb != "HEAD":
        exchange.write(body)
    exchange.finish()


async def _serve_page(exchange: Exchange, page: PageHandler) -> None:
    call, headers = _make_call(exchange, exchange.headers), _JSON_HEADERS
    call.query = parse_qs(exchange.query, keep_blank_values=True)
    with exchange.scope:
        try:
            status, content = await page(call)
            if isinstance(content, str):
                headers, body = _TEXT_HEADERS, content.encode()
            else:
                body = json_format.dump(content)
        except Exception as exception:  # noqa: BLE001 - logged; only this request fails
            error = _to_rpc_error(exchange, exception)
            status, body = json_format.http_status(error), json_format.encode_unary_error(error)
        _respond(exchange, status, headers, body)


def _make_call(exchange: Exchange, metadata: Mapping[str, str]) -> Call:
    return Call(exchange.context.connection, exchange.authority, metadata)


def _to_rpc_error(exchange: Exchange, exception: Exception) -> RpcError:
    """Return the status for an exception of a handler, and log it if it is unexpected."""
    first = exception
    if isinstance(exception, ExceptionGroup) and exception.split(RpcError)[1] is None:
        while isinstance(first, ExceptionGroup):
            first = first.exceptions[0]
    if isinstance(first, RpcError):
        return first
    trace = "".join(traceback.format_exception(exception)).rstrip()
    remote = exchange.context.connection.remote
    logger().error(
        "call failed",
        code="rpc_internal_error",
        method=exchange.path,
        remote=remote,
        exception=trace,
    )
    return RpcError(StatusCode.INTERNAL, "internal error in the gateway; see its log")


class _Call(ABC):
    """A call in progress. It is also the iterator over the requests of a stream."""

    def __init__(
        self,
        exchange: Exchange,
        method: Method | None,
        splitter: grpc_format.MessageSplitter | json_format.MessageSplitter,
        metadata: Mapping[str, str],
    ) -> None:
        self._exchange = exchange
        self._method = method
        self._splitter = splitter
        self._metadata = metadata
        self._single_request: Message | None = None

    async def run(self, handlers: Handlers) -> None:
        """Run the handler, and queue the end of the response."""
        exchange = self._exchange
        # Errors are caught outside the scope, which first removes its cancellation from a group.
        try:
            timeout_s = grpc_format.parse_timeout(exchange.headers.get("grpc-timeout"))
            if timeout_s < math.inf:
                exchange.scope.deadline = trio.current_time() + timeout_s
            with exchange.scope:
                await self._handle(handlers)
                return
            if exchange.is_streaming and exchange.context.stop.is_set():
                raise _shutdown_error()
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
        except* Exception as exception:  # noqa: BLE001 - logged; only this call fails
            self._fail(_to_rpc_error(exchange, exception))

    async def _handle(self, handlers: Handlers) -> None:
        exchange, method = self._exchange, self._method
        if method is None or method.path not in handlers:
            raise RpcError(
                StatusCode.UNIMPLEMENTED, f"the gateway does not implement {exchange.path}"
            )
        call = _make_call(exchange, self._metadata)
        if not method.streams_responses:
            request = await self._read_single_request(method)
            response = await cast(UnaryHandler, handlers[method.path])(call, request)
            await exchange.context.message_pacer.wait(response.ByteSize())
            self._reply(response)
            return
        exchange.is_streaming = True
        if exchange.context.stop.is_set():
            raise _shutdown_error()
        if not method.streams_requests:
            self._single_request = await self._read_single_request(method)
        await cast(StreamHandler, handlers[method.path])(call, self, self._send)
        self._finish_stream()

    def __aiter__(self) -> _Call:
        return self

    async def __anext__(self) -> Message:
        await trio.lowlevel.checkpoint()
        request, self._single_request = self._single_request, None
        if request is not None:
            return request
        assert self._method is not None
        self._exchange.retain(len(self._splitter.buffer))
        data = await self._read(math.inf)
        if data is None:
            raise StopAsyncIteration
        self._exchange.retain(len(self._splitter.buffer) + len(data))
        return self._decode(self._method, data)

    async def _read_single_request(self, method: Method) -> Message:
        deadline = trio.current_time() + self._exchange.context.limits.request_timeout_s
        data = await self._read(deadline)
        if data is not None:
            self._exchange.retain(len(self._splitter.buffer) + len(data))
            await self._exchange.context.message_pacer.wait(len(data))
        if await self._read(deadline) is not None:
            raise RpcError(
                StatusCode.INVALID_ARGUMENT, "this method takes one request, but got several"
            )
        if self._exchange.scope.cancel_called:
            await trio.lowlevel.checkpoint()  # the client left before the handler started
        return self._empty_request(method) if data is None else self._decode(method, data)

    async def _read(self, deadline: float) -> bytes | None:
        """Return the next encoded request, or None after the last one."""
        exchange, splitter = self._exchange, self._splitter
        while (data := splitter.take()) is None:
            # A stream may be silent between messages, but not within one.
            if splitter.buffer and deadline == math.inf:
                deadline = trio.current_time() + exchange.context.limits.request_timeout_s
            chunk = await exchange.read(deadline)
            if not chunk:
                if splitter.buffer:
                    raise RpcError(StatusCode.INVALID_ARGUMENT, "unexpected EOF within a request")
                break
            splitter.buffer += chunk
        return data

    @abstractmethod
    def _decode(self, method: Method, data: bytes) -> Message: ...

    @abstractmethod
    def _empty_request(self, method: Method) -> Message:
        """Return what an empty request body means."""

    @abstractmethod
    def _reply(self, response: Message) -> None:
        """Queue the whole response of a unary call."""

    @abstractmethod
    async def _send(self, response: Message) -> None: ...

    @abstractmethod
    def _finish_stream(self) -> None: ...

    @abstractmethod
    def _fail(self, error: RpcError) -> None: ...


def _shutdown_error() -> RpcError:
    return RpcError(StatusCode.UNAVAILABLE, "etcdserver: server stopped")


class _GrpcCall(_Call):
    def __init__(self, exchange: Exchange, method: Method | None) -> None:
        encoding = exchange.headers.get("grpc-encoding", "")
        splitter = grpc_format.MessageSplitter(exchange.context.limits.request_bytes_max, encoding)
        super().__init__(exchange, method, splitter, exchange.headers)

    def _decode(self, method: Method, data: bytes) -> Message:
        return grpc_format.decode(method.request, data)

    def _empty_request(self, method: Method) -> Message:
        raise RpcError(StatusCode.INVALID_ARGUMENT, "this method takes one request, but got none")

    def _reply(self, response: Message) -> None:
        data = grpc_format.encode(response)
        self._exchange.reserve(len(data))
        self._exchange.start(200, _GRPC_HEADERS)
        self._exchange.write(data)
        self._exchange.finish(_GRPC_OK_TRAILERS)

    async def _send(self, response: Message) -> None:
        if not self._exchange.response_started:
            self._exchange.start(200, _GRPC_HEADERS)
        await self._exchange.send(grpc_format.encode(response))

    def _finish_stream(self) -> None:
        self._finish(_GRPC_OK_TRAILERS)

    def _fail(self, error: RpcError) -> None:
        self._finish(grpc_format.trailers(error))

    def _finish(self, trailers: Headers) -> None:
        if not self._exchange.response_started:
            trailers = ((b":status", b"200"), *_GRPC_HEADERS, *trailers)
        self._exchange.finish(trailers)


class _JsonCall(_Call):
    def __init__(self, exchange: Exchange, method: Method | None) -> None:
        splitter = json_format.MessageSplitter(2 * exchange.context.limits.request_bytes_max)
        metadata = {
            name.removeprefix("grpc-metadata-"): value for name, value in exchange.headers.items()
        }
        super().__init__(exchange, method, splitter, metadata)

    def _decode(self, method: Method, data: bytes) -> Message:
        request = json_format.decode(method.request, data)
        size_max = self._exchange.context.limits.request_bytes_max
        if len(data) > size_max and request.ByteSize() > size_max:
            raise grpc_format.message_too_large_error(request.ByteSize(), size_max)
        return request

    def _empty_request(self, method: Method) -> Message:
        return method.request()

    def _reply(self, response: Message) -> None:
        body = json_format.dump(json_format.message_to_dict(response))
        self._exchange.reserve(len(body))
        _respond(self._exchange, 200, _JSON_HEADERS, body)

    async def _send(self, response: Message) -> None:
        self._start(200)
        await self._exchange.context.message_pacer.wait(response.ByteSize())
        # Some clients parse each HTTP chunk on its own, so a message is never split or joined.
        line = json_format.dump({"result": json_format.message_to_dict(response)}) + b"\n"
        await self._exchange.send(line)

    def _finish_stream(self) -> None:
        self._start(200)
        self._exchange.finish()

    def _fail(self, error: RpcError) -> None:
        status = json_format.http_status(error)
        if not self._exchange.is_streaming:
            _respond(self._exchange, status, _JSON_HEADERS, json_format.encode_unary_error(error))
            return
        self._start(status)
        self._exchange.write(json_format.encode_stream_error(error))
        self._exchange.finish()

    def _start(self, status: int) -> None:
        if not self._exchange.response_started:
            self._exchange.start(status, _JSON_HEADERS)
