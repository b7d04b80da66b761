"""One HTTP request and its response, independent of the HTTP version."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import trio
from trio.lowlevel import ParkingLot

from paxos.gateway.wire.limits import (
    BULK_THRESHOLD_BYTES,
    CALL_OVERHEAD_BYTES,
    Limits,
    MemoryAccount,
)
from paxos.gateway.wire.rpc import Connection, RpcError, StatusCode

type Headers = tuple[tuple[bytes, bytes], ...]

SOCKET_READ_BYTES = 64 * 1024
"""The size of one socket read. It bounds the work for one connection in a turn of the loop."""


class Pacer:
    """Spreads bulk work over turns of the event loop.

    A small call takes many turns. If each turn had bulk work of every busy connection, a lease
    could expire before its renewal is read.
    """

    def __init__(self) -> None:
        self._lock = trio.Lock()

    async def wait(self, size: int) -> None:
        """Wait until `size` bytes may be processed."""
        if size >= BULK_THRESHOLD_BYTES:
            with trio.CancelScope(shield=True):  # the caller holds data that must not be lost
                async with self._lock:
                    for _ in range(size // SOCKET_READ_BYTES):
                        await trio.lowlevel.checkpoint()


@dataclass(frozen=True, slots=True)
class ConnectionContext:
    """An accepted connection, and what its HTTP implementation needs from the server.

    Attributes:
        stream: The plaintext stream.
        connection: What handlers see of the connection.
        account: The connection's use of the memory budget.
        limits: The server's limits.
        stop: Set when a graceful shutdown begins.
        handle_request: Reads a request and sends its response.
        read_pacer: Paces the socket reads of all connections.
        message_pacer: Paces decoding and encoding. A read must not queue behind that work, because
            the connection may also carry lease renewals.
    """

    stream: trio.abc.Stream
    connection: Connection
    account: MemoryAccount
    limits: Limits
    stop: trio.Event
    handle_request: Callable[[Exchange], Awaitable[None]]
    read_pacer: Pacer
    message_pacer: Pacer

    async def receive(self) -> bytes:
        """Return the next bytes from the client, or b"" if it has closed the connection."""
        data = bytes(await self.stream.receive_some(SOCKET_READ_BYTES))
        await self.read_pacer.wait(len(data))
        return data


class Exchange(ABC):
    """A request whose body may still be arriving, and the means to respond to it.

    The connection calls `feed`, `end`, `interrupt` and `close`. The task that answers the request
    calls the other methods.
    """

    has_trailers: bool
    """Whether a response can end with trailers, which gRPC needs."""

    def __init__(
        self,
        context: ConnectionContext,
        verb: str,
        target: str,
        authority: str,
        headers: dict[str, str],
    ) -> None:
        self.context = context
        self.verb = verb
        self.path, _, self.query = target.partition("?")
        self.authority = authority
        self.headers = headers
        self.scope = trio.CancelScope()
        """Encloses the handler."""
        self.is_streaming = False
        """Whether the response is a stream, which a shutdown does not wait for."""
        self.response_started = False
        self.request_complete = False
        """Whether the whole request has arrived."""
        self._body_buffer = bytearray()
        self._charged_bytes = 0
        self._overhead_bytes = CALL_OVERHEAD_BYTES + len(target) + len(authority)
        # HPACK counts 32 bytes for each field too.
        self._overhead_bytes += (
            sum(map(len, headers)) + sum(map(len, headers.values())) + 32 * len(headers)
        )
        self._retained_bytes = 0
        self._unsent_bytes = 0
        self._changed = ParkingLot()
        self._is_refused = not self._try_update_memory_usage()

    def feed(self, data: bytes) -> None:
        """Add bytes to the request body."""
        if self._is_refused or not data:
            return
        self._body_buffer += data
        if not self._try_update_memory_usage():
            self._refuse()
        self._notify()

    def end(self) -> None:
        """Mark the end of the request body."""
        self.request_complete = True
        self._notify()

    def interrupt(self) -> None:
        """End a stream because the server shuts down."""
        if self.is_streaming:
            self.scope.cancel()

    def close(self) -> None:
        """Release the memory, and discard the rest of the request."""
        self._refuse()
        self.context.account.charge(-self._charged_bytes)
        self._charged_bytes = 0
        self._notify()

    async def read(self, deadline: float) -> bytes:
        """Return more of the request body, or b"" at its end.

        The bytes count against the budget until the next call of `keep`.

        Raises:
            RpcError: The deadline has passed, or the memory budget is exhausted.
        """
        while not (self._body_buffer or self.request_complete or self._is_refused):
            with trio.move_on_at(deadline) as timeout:
                await self._changed.park()
            if timeout.cancelled_caught:
                seconds = self.context.limits.request_timeout_s
                text = f"the request did not arrive completely within {seconds:g} s"
                raise RpcError(StatusCode.DEADLINE_EXCEEDED, text)
        if self._is_refused:
            raise overload_error()
        data = bytes(self._body_buffer)
        self._body_buffer.clear()
        self._retained_bytes += len(data)
        if not self.request_complete:
            self._on_read()
        return data

    def retain(self, size: int) -> None:
        """Declare how many bytes of the request the reader still holds, or raise `RpcError`."""
        self._retained_bytes = size
        if not self._try_update_memory_usage():
            raise overload_error()

    async def send(self, data: bytes) -> None:
        """Send a part of the response body, and wait while the client is behind.

        If the wait is canceled, the part is still sent whole.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        await self.flush()  # an earlier wait may have been canceled
        self.reserve(len(data))
        self.write(data)
        await self.flush()
        if self._unsent_bytes:
            self._unsent_bytes = 0
            self._try_update_memory_usage()
        await trio.lowlevel.cancel_shielded_checkpoint()

    def reserve(self, size: int) -> None:
        """Count a response of `size` bytes against the budget, or raise `RpcError`."""
        if size <= CALL_OVERHEAD_BYTES:
            return
        self._unsent_bytes += size
        if not self._try_update_memory_usage():
            self._unsent_bytes -= size
            # Not "too many requests": that would tell the client that nothing was written.
            text = (
                "response dropped: the gateway has too much unsent data; send fewer calls at once"
            )
            raise RpcError(StatusCode.UNAVAILABLE, text)

    @abstractmethod
    def start(self, status: int, headers: Headers) -> None:
        """Queue the response headers."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Queue a part of the response body."""

    @abstractmethod
    def finish(self, trailers: Headers = ()) -> None:
        """Queue the end of the response. Without `start`, the trailers are the whole response."""

    @abstractmethod
    async def flush(self) -> None:
        """Wait until the client has room for what was queued."""

    @abstractmethod
    def _on_read(self) -> None:
        """Let the client send more."""

    def _try_update_memory_usage(self) -> bool:
        """Bring the account up to date, and return whether the budget allowed that."""
        size = (
            self._overhead_bytes
            + len(self._body_buffer)
            + self._retained_bytes
            + self._unsent_bytes
        )
        if not self.context.account.charge(size - self._charged_bytes):
            return False
        self._charged_bytes = size
        return True

    def _refuse(self) -> None:
        self._is_refused = True
        self._body_buffer.clear()

    def _notify(self) -> None:
        if self._changed:
            self._changed.unpark_all()


def overload_error() -> RpcError:
    """Return the error for a request that was refused without any effect."""
    return RpcError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
