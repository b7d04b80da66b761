"""Where connections that others dialled wait until they have proved who they are.

Owns how many may wait, for how long, and whose turn it is to have a handshake worked out. All that
is shared fairly between addresses: so whoever crowds a port keeps out himself, and nobody else.
Working out a handshake takes a processor milliseconds; a thread does that, one at a time, and what
goes on over other connections need not wait for it. Who is refused is told why, and so is the log.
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

PLACES = 256
"""Connections that wait; one more ends the oldest of the address that has most."""

FAILURES_MAX = 1_000
"""So many handshakes of one address may fail at a time, as when all its clients come back at once.
What comes from there then is closed unheard, until some are forgiven."""

FORGIVEN_PER_S = 20.0
GRUDGE = 10
"""The last tenth below the limit is forgiven so many times slower. Who stays at the limit spends
each pardon on a handshake, and twenty of those a second show in the latency of everybody else."""

CROWDED_PAUSE_S = 0.02
"""While such connections come they are closed many at a time: to wake for each costs more."""

READ_BYTES = 64 * 1024
"""What is read at once."""


class AcceptQueue:
    """The entrance of one port.

    Args:
        credentials: What this side shows, and how it judges what it is shown; None if the port is
            not encrypted.
        answer: What is sent to who speaks TLS where it is not spoken, or the reverse.
        welcome: Goes on with a connection whose other side has proved who it is; the session is
            None on one without encryption. Calls the last argument once it is through.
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
        self._places = ConnectionQuota[trio.CancelScope](PLACES)
        self._turns = _Turns()
        self._failures = _Failures()
        self._is_crowded = False

    @asynccontextmanager
    async def open(self, listener: socket.socket) -> AsyncIterator[None]:
        """Receive connections inside the context. Leaving it ends them."""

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
            why = "too many handshakes of its address failed"
        elif _speaks_nonsense(sock):
            self._failures.note(host)
            why = "what it says makes no sense"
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
                self._failures.note(host_of(remote))  # it was told why, and so was the log
            finally:
                leave()
        if scope.cancelled_caught:
            self._failures.note(host_of(remote))
            note_refusal(remote, "others wait for its place")

    async def _greet(self, stream: trio.SocketStream, remote: str) -> Session | None:
        """Have the other side prove who it is; any identity will do.

        Raises:
            Unproven: It is refused, and was told why, or it has left.
        """
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                first = await stream.socket.recv(1, socket.MSG_PEEK)
                if not first:
                    raise Unproven("it has left")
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
                raise Unproven("it has left")
            try:
                async with self._turns.turn(host_of(remote)):
                    is_over = await trio.to_thread.run_sync(session.shake_hands, came)
            except Unproven as error:
                await _refuse(stream, remote, str(error), session.leaving.read())
            await stream.send_all(session.leaving.read())


def _speaks_nonsense(sock: socket.socket) -> bool:
    """Whether what came begins as nothing does that any port of ours speaks."""
    try:
        first = sock.recv(1, socket.MSG_PEEK)
    except OSError:
        return False  # nothing came yet, or it is gone: that is seen later
    return first not in _SENSE


_SENSE = frozenset({b"", FIRST_BYTE, b"G", b"\xc4", b"\xc5", b"\xc6"})
"""How TLS, a request of HTTP and a frame begin."""


async def _refuse(stream: trio.SocketStream, remote: str, why: str, answer: bytes) -> None:
    """Say why, and listen until the other side has heard it: closing at once could undo it."""
    note_refusal(remote, why)
    with contextlib.suppress(trio.BrokenResourceError):
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S / 2):
            await stream.send_all(answer)
            await stream.send_eof()
            while await stream.receive_some(READ_BYTES):
                pass
    raise Unproven(why)


class _Failures:
    """How many handshakes failed lately, by address."""

    def __init__(self) -> None:
        self._noted: dict[str, tuple[float, float]] = {}  # how many, and when that was so

    def are_too_many(self, host: str, waiting: int) -> bool:
        """Whether what comes from ``host`` is not worth a look now.

        Those of it that are ``waiting`` count too. They take seconds to fail: meanwhile hundreds
        would get in for one that was forgiven.
        """
        return host in self._noted and self._count(host) + waiting >= FAILURES_MAX

    def note(self, host: str) -> None:
        """Count one more."""
        self._noted[host] = self._count(host) + 1, trio.current_time()
        if len(self._noted) > FAILURES_MAX:
            self._noted = {each: self._noted[each] for each in self._noted if self._count(each)}

    def _count(self, host: str) -> float:
        count, since = self._noted.get(host, (0.0, 0.0))
        pardons = FORGIVEN_PER_S * (trio.current_time() - since)
        grudged = min(max(0.0, count - 0.9 * FAILURES_MAX), pardons / GRUDGE)
        return max(0.0, count - grudged - (pardons - grudged * GRUDGE))


class _Turns:
    """Lets one go on at a time, from one party after the other."""

    def __init__(self) -> None:
        self._is_taken = False
        self._waiting: dict[str, deque[trio.Event]] = {}  # by party; whose turn is next comes first

    @asynccontextmanager
    async def turn(self, party: str) -> AsyncIterator[None]:
        """Wait for a turn of this party, and have it inside the context."""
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
