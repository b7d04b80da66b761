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

from paxos.net.connection_quota import ConnectionQuota, host_of
from paxos.transport import Unproven
from transports import address
from transports.framing import SPEAKS_TLS
from transports.isolation import isolated
from transports.rejection_log import note_refusal
from transports.tcp import Accepting
from transports.tls.session import FIRST_BYTE, HANDSHAKE_TIMEOUT_S, NOT_TLS, Session

if TYPE_CHECKING:
    from paxos.security.credentials import Credentials

PENDING_MAX = 256
"""Maximum number of pending handshakes.

Above this limit, the oldest handshake of the address with the most pending handshakes is closed.
"""

FAILURES_MAX = 1_000
"""Maximum number of recent handshake failures per address.

At the limit, new connections from the address are closed immediately until the count decays. The
limit is high enough that all clients of one address can fail at once without reaching it.
"""

FAILURE_DECAY_PER_S = 20.0
DECAY_SLOWDOWN = 10
"""The factor by which a failure count decays more slowly when within 10% of ``FAILURES_MAX``.

An address that stays at the limit may start one handshake each time its count drops by one. At the
normal decay rate, those handshakes would increase the latency of other clients.
"""

CROWDED_PAUSE_S = 0.02
"""Pause between accepts while an address is rate limited, so that rejections are batched."""

READ_BYTES = 64 * 1024
"""The size of one socket read."""


class AcceptQueue:
    """Accepts and authenticates the connections to one port.

    Args:
        credentials: The TLS credentials, or None for a plaintext port.
        answer: The bytes sent to a TLS client on a plaintext port, or vice versa.
        welcome: Takes over an accepted connection. It is passed the stream, the TLS session (None
            for plaintext), and a function that releases the connection's queue slot.
    """

    def __init__(
        self,
        credentials: Credentials | None,
        answer: bytes,
        welcome: Callable[[trio.SocketStream, Session | None, Callable[[], None]], Awaitable[None]],
    ) -> None:
        self._credentials = credentials
        self._answer = answer
        self._welcome = welcome
        self._places = ConnectionQuota[trio.CancelScope](PENDING_MAX)
        self._turns = _Turns()
        self._failures = _Failures()
        self._is_crowded = False

    @asynccontextmanager
    async def open(self, listener: socket.socket) -> AsyncIterator[None]:
        """Accept connections within the context. Leaving it cancels their tasks."""

        async def listen() -> None:
            while True:
                await trio.lowlevel.wait_readable(listener)
                self._is_crowded = False
                accepting.take_all()
                if self._is_crowded:
                    await trio.sleep(CROWDED_PAUSE_S)

        with listener, Accepting(listener, lambda sock: self._take(sock, nursery)) as accepting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen)
                yield
                nursery.cancel_scope.cancel()

    def _take(self, sock: socket.socket, nursery: trio.Nursery) -> None:
        sock.setblocking(False)
        remote = address.remote_of(sock)
        host = host_of(remote)
        why = ""
        if self._failures.are_too_many(host, self._places.held_by(host)):
            self._is_crowded = True
            why = "too many failed handshakes from this address"
        elif _is_unknown_protocol(sock):
            self._failures.note(host)
            why = "unrecognized protocol"
        if why:
            note_refusal(remote, why)
            sock.close()
            return
        scope = trio.CancelScope()
        leaving = self._places.take(scope, host)
        if leaving is not None:
            leaving.cancel()
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(sock))
        nursery.start_soon(self._receive, stream, remote, scope)

    async def _receive(
        self, stream: trio.SocketStream, remote: str, scope: trio.CancelScope
    ) -> None:
        with stream.socket, scope, isolated(remote):
            leave = partial(self._places.leave, scope)
            try:
                await self._welcome(stream, await self._greet(stream, remote), leave)
            except Unproven:
                self._failures.note(host_of(remote))  # already logged and reported to the client
            finally:
                leave()
        if scope.cancelled_caught:
            self._failures.note(host_of(remote))
            note_refusal(remote, "evicted: too many pending handshakes")

    async def _greet(self, stream: trio.SocketStream, remote: str) -> Session | None:
        """Run the TLS handshake and return its session, or None for an allowed plaintext client.

        The client's identity is not checked here.

        Raises:
            Unproven: The client was refused, timed out or disconnected.
        """
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                first = await stream.socket.recv(1, socket.MSG_PEEK)
                if not first:
                    raise Unproven("client disconnected")
                speaks_tls = first == FIRST_BYTE
                if self._credentials is None:
                    if speaks_tls:
                        await _refuse(stream, remote, SPEAKS_TLS, self._answer)
                    return None
                if not speaks_tls:
                    if not self._credentials.lets_in_plain:
                        await _refuse(stream, remote, NOT_TLS, self._answer)
                    return None
                session = Session(self._credentials, listening=True)
                await self._shake_hands(stream, remote, session)
                return session
        except (OSError, trio.BrokenResourceError) as error:
            raise Unproven(str(error)) from error
        except trio.TooSlowError:
            what = "TLS" if self._credentials else "WebSocket"
            why = f"no {what} handshake within {HANDSHAKE_TIMEOUT_S:g} s"
            note_refusal(remote, why)
            raise Unproven(why) from None

    async def _shake_hands(self, stream: trio.SocketStream, remote: str, session: Session) -> None:
        is_over = False
        while not is_over:
            came = bytes(await stream.receive_some(READ_BYTES))
            if not came:
                raise Unproven("client disconnected")
            try:
                async with self._turns.turn(host_of(remote)):
                    is_over = await trio.to_thread.run_sync(session.shake_hands, came)
            except Unproven as error:
                await _refuse(stream, remote, str(error), session.leaving.read())
            await stream.send_all(session.leaving.read())


def _is_unknown_protocol(sock: socket.socket) -> bool:
    """Return whether the first received byte matches none of the supported protocols."""
    try:
        first = sock.recv(1, socket.MSG_PEEK)
    except OSError:
        return False  # no data yet, or disconnected; the handshake handles both
    return first not in _FIRST_BYTES


_FIRST_BYTES = frozenset({b"", FIRST_BYTE, b"G", b"\xc4", b"\xc5", b"\xc6"})
"""The possible first bytes of TLS, an HTTP GET request and a frame."""


async def _refuse(stream: trio.SocketStream, remote: str, why: str, answer: bytes) -> None:
    """Send the refusal and drain the input, because closing at once could discard the refusal."""
    note_refusal(remote, why)
    with contextlib.suppress(trio.BrokenResourceError):
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S / 2):
            await stream.send_all(answer)
            await stream.send_eof()
            while await stream.receive_some(READ_BYTES):
                pass
    raise Unproven(why)


class _Failures:
    """A decaying count of failed handshakes per address."""

    def __init__(self) -> None:
        self._noted: dict[str, tuple[float, float]] = {}  # count, and when it was updated

    def are_too_many(self, host: str, waiting: int) -> bool:
        """Return whether new connections from ``host`` should be closed immediately.

        ``waiting`` is the number of the host's pending handshakes, which count as failures here. A
        handshake can take seconds to fail. If pending ones were not counted, hundreds of
        connections would get in each time the failure count dropped below the limit.
        """
        return host in self._noted and self._count(host) + waiting >= FAILURES_MAX

    def note(self, host: str) -> None:
        """Count a failure."""
        self._noted[host] = self._count(host) + 1, trio.current_time()
        if len(self._noted) > FAILURES_MAX:
            self._noted = {each: self._noted[each] for each in self._noted if self._count(each)}

    def _count(self, host: str) -> float:
        count, since = self._noted.get(host, (0.0, 0.0))
        decay = FAILURE_DECAY_PER_S * (trio.current_time() - since)
        slowed = min(max(0.0, count - 0.9 * FAILURES_MAX), decay / DECAY_SLOWDOWN)
        return max(0.0, count - slowed - (decay - slowed * DECAY_SLOWDOWN))


class _Turns:
    """A lock that is granted to the waiting parties in round-robin order."""

    def __init__(self) -> None:
        self._is_taken = False
        self._waiting: dict[str, deque[trio.Event]] = {}  # by party, in order of their turns

    @asynccontextmanager
    async def turn(self, party: str) -> AsyncIterator[None]:
        """Wait for this party's turn, and hold the lock within the context."""
        if self._is_taken:
            await self._wait(party)
        self._is_taken = True
        try:
            yield
        finally:
            self._pass_on()

    async def _wait(self, party: str) -> None:
        called = trio.Event()
        self._waiting.setdefault(party, deque()).append(called)
        try:
            await called.wait()
        except trio.Cancelled:
            if called.is_set():
                self._pass_on()
            else:
                self._waiting[party].remove(called)
                if not self._waiting[party]:
                    del self._waiting[party]
            raise

    def _pass_on(self) -> None:
        self._is_taken = bool(self._waiting)
        if self._waiting:
            party = next(iter(self._waiting))
            queue = self._waiting.pop(party)
            queue.popleft().set()
            if queue:
                self._waiting[party] = queue
