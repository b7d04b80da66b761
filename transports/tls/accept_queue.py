"""The accept queue: limits and schedules inbound connections until they have authenticated.

It limits the number of pending handshakes and their duration, and rate-limits addresses whose
handshakes fail. The limits are fair between addresses, so a client that floods the port mainly
locks itself out. Refusals are logged, and a client whose handshake fails is sent the reason.

TLS handshakes are CPU intensive, so they run one at a time in a worker thread, where they do not
block established connections.
"""

from __future__ import annotations

import contextlib
import socket
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import trio

from paxos.net.connection_quota import ConnectionQuota, parse_host
from paxos.security.server_proof import CHALLENGE_BYTES
from paxos.transport import AuthenticationFailed
from transports import address
from transports.framing import UNEXPECTED_TLS_ERROR
from transports.isolation import isolate_errors
from transports.rejection_log import log_rejection
from transports.tcp import SocketAcceptor
from transports.tls.session import HANDSHAKE_TIMEOUT_S, NOT_TLS_ERROR, TLS_HANDSHAKE_BYTE, Session
from transports.tls.stream import TlsStream

if TYPE_CHECKING:
    from paxos.security.credentials import Credentials

PENDING_HANDSHAKES_MAX = 256
"""Maximum number of pending handshakes.

Above this limit, the oldest handshake of the address with the most pending handshakes is closed.
"""

HANDSHAKE_FAILURES_MAX = 1_000
"""Maximum number of recent handshake failures per address.

At the limit, new connections from the address are closed immediately until the count decays. The
limit is high enough that all clients of one address can fail at once without reaching it.
"""

FAILURE_DECAY_PER_S = 20.0
DECAY_SLOWDOWN_FACTOR = 10
"""The factor by which a failure count decays more slowly when within 10% of its limit.

An address that stays at the limit may start one handshake each time its count drops by one. At the
normal decay rate, those handshakes would increase the latency of other clients.
"""

THROTTLE_PAUSE_S = 0.02
"""Pause between accepts while an address is rate limited, so that rejections are batched."""

READ_BUFFER_BYTES = 64 * 1024
"""The size of one socket read."""


class AcceptQueue:
    """Accepts and authenticates the connections to one port.

    Args:
        credentials: The TLS credentials, or None for a plaintext port.
        rejection_response: The bytes sent to a TLS client on a plaintext port, or vice versa.
        on_accept: Takes over an accepted connection. It is passed the stream, the TLS session (None
            for plaintext), and a function that releases the connection's queue slot.
    """

    def __init__(
        self,
        credentials: Credentials | None,
        rejection_response: bytes,
        on_accept: Callable[
            [trio.SocketStream, Session | None, Callable[[], None]], Awaitable[None]
        ],
    ) -> None:
        self._credentials = credentials
        self._rejection_response = rejection_response
        self._on_accept = on_accept
        self._quota = ConnectionQuota[trio.CancelScope](PENDING_HANDSHAKES_MAX)
        self._handshake_lock = _RoundRobinLock()
        self._failure_counter = _FailureCounter()
        self._is_throttling = False

    @asynccontextmanager
    async def open(self, listener: socket.socket) -> AsyncIterator[None]:
        """Accept connections within the context. Leaving it cancels their tasks."""

        async def listen() -> None:
            while True:
                await trio.lowlevel.wait_readable(listener)
                self._is_throttling = False
                acceptor.accept_pending()
                if self._is_throttling:
                    await trio.sleep(THROTTLE_PAUSE_S)

        with (
            listener,
            SocketAcceptor(
                listener, lambda sock: self._admit_connection(sock, nursery)
            ) as acceptor,
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen)
                yield
                nursery.cancel_scope.cancel()

    def _admit_connection(self, sock: socket.socket, nursery: trio.Nursery) -> None:
        sock.setblocking(False)
        remote = address.remote_address(sock)
        host = parse_host(remote)
        reason = ""
        if self._failure_counter.is_over_limit(host, self._quota.group_size(host)):
            self._is_throttling = True
            reason = "too many failed handshakes from this address"
        elif _is_unknown_protocol(sock):
            self._failure_counter.record(host)
            reason = "unrecognized protocol"
        if reason:
            log_rejection(remote, reason)
            sock.close()
            return
        scope = trio.CancelScope()
        evicted_scope = self._quota.acquire(scope, host)
        if evicted_scope is not None:
            evicted_scope.cancel()
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(sock))
        nursery.start_soon(self._handle_connection, stream, remote, scope)

    async def _handle_connection(
        self, stream: trio.SocketStream, remote: str, scope: trio.CancelScope
    ) -> None:
        with stream.socket, scope, isolate_errors(remote):
            release = partial(self._quota.release, scope)
            try:
                await self._on_accept(stream, await self._negotiate(stream, remote), release)
            except AuthenticationFailed:
                # Already logged and reported to the client.
                self._failure_counter.record(parse_host(remote))
            finally:
                release()
        if scope.cancelled_caught:
            self._failure_counter.record(parse_host(remote))
            log_rejection(remote, "evicted: too many pending handshakes")

    async def _negotiate(self, stream: trio.SocketStream, remote: str) -> Session | None:
        """Run the TLS handshake and return its session, or None for an allowed plaintext client.

        The client's identity is not checked here.

        Raises:
            AuthenticationFailed: The client was refused, timed out or disconnected.
        """
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                first_byte = await stream.socket.recv(1, socket.MSG_PEEK)
                if not first_byte:
                    raise AuthenticationFailed("client disconnected")
                is_tls = first_byte == TLS_HANDSHAKE_BYTE
                if self._credentials is None:
                    if is_tls:
                        await _reject(
                            stream, remote, UNEXPECTED_TLS_ERROR, self._rejection_response
                        )
                    return None
                if not is_tls:
                    if not self._credentials.lets_in_plain:
                        await _reject(stream, remote, NOT_TLS_ERROR, self._rejection_response)
                    return None
                session = Session(self._credentials, server_side=True)
                await self._handshake(stream, remote, session)
                if session.is_challenged:
                    await _prove_token(stream, remote, session)
                return session
        except (OSError, trio.BrokenResourceError) as error:
            raise AuthenticationFailed(str(error)) from error
        except trio.TooSlowError:
            protocol = "TLS" if self._credentials else "WebSocket"
            reason = f"no {protocol} handshake within {HANDSHAKE_TIMEOUT_S:g} s"
            log_rejection(remote, reason)
            raise AuthenticationFailed(reason) from None

    async def _handshake(self, stream: trio.SocketStream, remote: str, session: Session) -> None:
        is_done = False
        while not is_done:
            data = bytes(await stream.receive_some(READ_BUFFER_BYTES))
            if not data:
                raise AuthenticationFailed("client disconnected")
            try:
                async with self._handshake_lock.hold(parse_host(remote)):
                    is_done = await trio.to_thread.run_sync(session.handshake, data)
            except AuthenticationFailed as error:
                await _reject(stream, remote, str(error), session.outgoing.read())
            await stream.send_all(session.outgoing.read())


async def _prove_token(stream: trio.SocketStream, remote: str, session: Session) -> None:
    """Authenticate this node to a client that has only a token."""
    challenge = await TlsStream(stream, session).receive_exactly(CHALLENGE_BYTES)
    response, error = session.answer_challenge(challenge)
    if error:
        await _reject(stream, remote, error, session.encrypt(response))
    await stream.send_all(session.encrypt(response))


def _is_unknown_protocol(sock: socket.socket) -> bool:
    """Return whether the first received byte matches none of the supported protocols."""
    try:
        first_byte = sock.recv(1, socket.MSG_PEEK)
    except OSError:
        return False  # no data yet, or disconnected; the handshake handles both
    return first_byte not in _VALID_FIRST_BYTES


_VALID_FIRST_BYTES = frozenset({b"", TLS_HANDSHAKE_BYTE, b"G", b"\xc4", b"\xc5", b"\xc6"})
"""The possible first bytes of TLS, an HTTP GET request and a frame."""


async def _reject(
    stream: trio.SocketStream, remote: str, reason: str, rejection_response: bytes
) -> None:
    """Send the refusal and drain the input, because closing at once could discard the refusal."""
    log_rejection(remote, reason)
    with contextlib.suppress(trio.BrokenResourceError):
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S / 2):
            await stream.send_all(rejection_response)
            await stream.send_eof()
            while await stream.receive_some(READ_BUFFER_BYTES):
                pass
    raise AuthenticationFailed(reason)


class _FailureCounter:
    """A decaying count of failed handshakes per address."""

    def __init__(self) -> None:
        self._counts: dict[str, tuple[float, float]] = {}  # count, and when it was updated

    def is_over_limit(self, host: str, pending_count: int) -> bool:
        """Return whether new connections from ``host`` should be closed immediately.

        ``pending_count`` is the number of the host's pending handshakes, which count as failures
        here. A handshake can take seconds to fail. If pending ones were not counted, hundreds of
        connections would get in each time the failure count dropped below the limit.
        """
        return (
            host in self._counts
            and self._decayed_count(host) + pending_count >= HANDSHAKE_FAILURES_MAX
        )

    def record(self, host: str) -> None:
        """Count a failure."""
        self._counts[host] = self._decayed_count(host) + 1, trio.current_time()
        if len(self._counts) > HANDSHAKE_FAILURES_MAX:
            self._counts = {
                each: self._counts[each] for each in self._counts if self._decayed_count(each)
            }

    def _decayed_count(self, host: str) -> float:
        count, updated_at = self._counts.get(host, (0.0, 0.0))
        decay = FAILURE_DECAY_PER_S * (trio.current_time() - updated_at)
        slow_decay = min(
            max(0.0, count - 0.9 * HANDSHAKE_FAILURES_MAX), decay / DECAY_SLOWDOWN_FACTOR
        )
        return max(0.0, count - slow_decay - (decay - slow_decay * DECAY_SLOWDOWN_FACTOR))


class _RoundRobinLock:
    """A lock that is granted to the waiting parties in round-robin order."""

    def __init__(self) -> None:
        self._is_locked = False
        self._waiters: dict[str, deque[trio.Event]] = {}  # by party, in order of their turns

    @asynccontextmanager
    async def hold(self, host: str) -> AsyncIterator[None]:
        """Wait for this party's turn, and hold the lock within the context."""
        if self._is_locked:
            await self._wait(host)
        self._is_locked = True
        try:
            yield
        finally:
            self._release()

    async def _wait(self, host: str) -> None:
        grant_event = trio.Event()
        self._waiters.setdefault(host, deque()).append(grant_event)
        try:
            await grant_event.wait()
        except trio.Cancelled:
            if grant_event.is_set():
                self._release()
            else:
                self._waiters[host].remove(grant_event)
                if not self._waiters[host]:
                    del self._waiters[host]
            raise

    def _release(self) -> None:
        self._is_locked = bool(self._waiters)
        if self._waiters:
            host = next(iter(self._waiters))
            queue = self._waiters.pop(host)
            queue.popleft().set()
            if queue:
                self._waiters[host] = queue
