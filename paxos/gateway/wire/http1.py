"""HTTP/1.1 connections, which carry JSON calls one after the other.

One task reads the socket for as long as the connection lasts. It feeds each request's body to the
handler, and cancels the call if the client disconnects. Starting and cancelling a task for each
request would cost more than the call to the cluster.
"""

from __future__ import annotations

import math
from http import HTTPStatus

import h11
import trio
from trio.lowlevel import ParkingLot

from paxos.gateway.wire.exchange import SOCKET_READ_BYTES, ConnectionContext, Exchange, Headers
from paxos.gateway.wire.limits import FLOW_CONTROL_WINDOW_BYTES
from paxos.gateway.wire.outbox import Outbox


class Http1Connection:
    """The server side of one HTTP/1.1 connection."""

    def __init__(self, context: ConnectionContext) -> None:
        self._context = context
        self._http = h11.Connection(h11.SERVER, context.limits.header_bytes_max)
        self._outbox = Outbox(context.stream)
        self._exchange: _Exchange | None = None
        self._is_at_eof = False
        self._needs_data = True  # whether the parser has asked for more since the last read
        self._data_needed = ParkingLot()  # the reading task waits here while it is far ahead
        self._input_changed = ParkingLot()  # the serving task waits here

    async def run(self, received: bytes) -> None:
        """Serve requests until the connection ends. `received` are its first bytes."""
        self._http.receive_data(received)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._outbox.run)
            nursery.start_soon(self._receive)
            nursery.start_soon(self._stop_at_shutdown)
            try:
                while await self._serve_request():
                    self._http.start_next_cycle()
            except h11.RemoteProtocolError as error:
                # h11's text is not sent, because it can quote a header with a token.
                self._reject(HTTPStatus(error.error_status_hint))
            except trio.TooSlowError:
                self._reject(HTTPStatus.REQUEST_TIMEOUT)
            with trio.move_on_after(self._context.limits.request_timeout_s):
                await self._outbox.drain()
            nursery.cancel_scope.cancel()

    async def _stop_at_shutdown(self) -> None:
        await self._context.stop.wait()
        self._input_changed.unpark_all()
        if self._exchange is not None:
            self._exchange.interrupt()

    async def _serve_request(self) -> bool:
        """Serve one request, and return whether the connection can carry another."""
        http, context = self._http, self._context
        request = await self._next_request()
        if request is None:
            return False
        exchange = self._exchange = _Exchange(context, request, http, self._outbox)
        if http.they_are_waiting_for_100_continue:
            self._outbox.put(http.send(h11.InformationalResponse(status_code=100, headers=[])))
        try:
            self._feed(exchange)
            with exchange.disconnect_scope:
                await context.handle_request(exchange)
        finally:
            exchange.close()
        is_answered = http.our_state is h11.DONE or http.our_state is h11.MUST_CLOSE
        if is_answered and exchange.expects_body and not exchange.is_streaming:
            # Most clients read the response only after they have sent the whole request.
            with trio.move_on_after(context.limits.request_timeout_s):
                while exchange.expects_body:
                    await self._input_changed.park()
        self._exchange = None
        if exchange.protocol_error is not None:
            raise exchange.protocol_error
        return http.our_state is h11.DONE and http.their_state is h11.DONE

    async def _next_request(self) -> h11.Request | None:
        """Return the head of the next request, or None if there will be none."""
        http, limits, stop = self._http, self._context.limits, self._context.stop
        if http.trailing_data[0]:
            await trio.lowlevel.checkpoint()  # pipelined requests must not starve other connections
        event, deadline = None, math.inf
        while not stop.is_set() and (event := self._next_event()) is h11.NEED_DATA:
            if http.trailing_data[0]:
                deadline = min(deadline, trio.current_time() + limits.request_timeout_s)
                with trio.fail_at(deadline):
                    await self._input_changed.park()
            else:
                # An idle connection has no timeout: closing it could race with a write, which the
                # client cannot safely retry.
                await self._input_changed.park()
        if not isinstance(event, h11.Request):
            return None
        # h11 applies its limit only to a head that is still incomplete.
        size = len(event.target) + sum(len(name) + len(value) for name, value in event.headers)
        if size > limits.header_bytes_max:
            raise h11.RemoteProtocolError("headers too large", error_status_hint=431)
        return event

    def _next_event(self) -> object:
        if (event := self._http.next_event()) is h11.NEED_DATA:
            self._needs_data = True
            if self._data_needed:
                self._data_needed.unpark_all()
        return event

    async def _receive(self) -> None:
        """Read until the client closes the connection."""
        while not self._is_at_eof:
            data = await self._context.receive()
            self._http.receive_data(data)
            self._is_at_eof, self._needs_data = not data, False
            if (exchange := self._exchange) is not None:
                self._feed(exchange)
            self._input_changed.unpark_all()
            if exchange is not None:
                await exchange.wait_for_reader()
            if not self._needs_data and len(self._http.trailing_data[0]) > SOCKET_READ_BYTES:
                await self._data_needed.park()  # the rest of the pipelined requests must wait

    def _feed(self, exchange: _Exchange) -> None:
        """Pass on the body that has arrived. Cancel the call if its client is gone or in error."""
        try:
            while exchange.expects_body and (event := self._next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Data):
                    exchange.feed(bytes(event.data))
                else:
                    exchange.end()
        except h11.RemoteProtocolError as error:
            exchange.protocol_error = error
        if self._is_at_eof or exchange.protocol_error is not None:
            exchange.disconnect_scope.cancel()

    def _reject(self, status: HTTPStatus) -> None:
        http = self._http
        if http.our_state is h11.IDLE or http.our_state is h11.SEND_RESPONSE:
            headers = [("connection", "close"), ("content-length", "0")]
            response = h11.Response(status_code=status, reason=status.phrase, headers=headers)
            self._outbox.put(http.send(response))


class _Exchange(Exchange):
    has_trailers = False

    def __init__(
        self, context: ConnectionContext, request: h11.Request, http: h11.Connection, outbox: Outbox
    ) -> None:
        headers = {name.decode(): value.decode("latin-1") for name, value in request.headers}
        verb, target = request.method.decode(), request.target.decode("latin-1")
        super().__init__(context, verb, target, headers.get("host", ""), headers)
        self._http = http
        self._outbox = outbox
        self.protocol_error: h11.RemoteProtocolError | None = None
        self.disconnect_scope = trio.CancelScope()

    @property
    def expects_body(self) -> bool:
        """Whether more of the request body can arrive."""
        return not self.request_complete and self.protocol_error is None

    async def wait_for_reader(self) -> None:
        """Wait while the handler is too far behind."""
        while len(self._body_buffer) > FLOW_CONTROL_WINDOW_BYTES:
            await self._changed.park()

    def _on_read(self) -> None:
        self._notify()

    def start(self, status: int, headers: Headers) -> None:
        self.response_started = True
        if self.context.stop.is_set():
            headers += ((b"connection", b"close"),)
        reason = HTTPStatus(status).phrase
        response = h11.Response(status_code=status, reason=reason, headers=list(headers))
        self._outbox.put(self._http.send(response))

    def write(self, data: bytes) -> None:
        self._outbox.put(self._http.send(h11.Data(data)))

    def finish(self, trailers: Headers = ()) -> None:
        self._outbox.put(self._http.send(h11.EndOfMessage()))

    async def flush(self) -> None:
        await self._outbox.drain(FLOW_CONTROL_WINDOW_BYTES)
