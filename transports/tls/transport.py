"""Mutual TLS (mTLS) over TCP: encrypted channels between authenticated endpoints.

An inbound connection reaches the node only after its TLS handshake. From then on, it works like a
TCP channel: no task per connection, and one read and at most one write per event loop iteration.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, cast

import trio

from paxos.transport import FRAME_BYTES_MAX, Channel, ChannelClosed
from transports import address
from transports.framing import wrap
from transports.tcp import BACKLOG, CONNECT_TIMEOUT_S, TcpChannel
from transports.tls.accept_queue import AcceptQueue
from transports.tls.session import (
    WANTS_TLS,
    Session,
)
from transports.tls.stream import client_handshake, watch_certificates

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials

READ_BYTES = 64 * 1024
"""The size of one socket read. A connection's TLS buffer can reach this size and never shrinks."""


class TlsChannel(TcpChannel):
    """One TLS connection.

    Args:
        sock: A connected socket.
        session: A session whose handshake is complete.
        doorbell: The poller to register with.
        buffer: A scratch buffer for reads, shared by all channels of a transport.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    def __init__(
        self,
        sock: socket.socket,
        session: Session,
        doorbell: Poller,
        buffer: bytearray,
        frame_bytes_max: int,
    ) -> None:
        super().__init__(sock, doorbell, buffer, frame_bytes_max)
        self._session = session
        self._wrap = self._wrap_sealed
        self._ended = ""
        """Why no more data can be read. Data received earlier is returned first."""
        session.watch(self)
        if session.arrived.pending:
            doorbell.ring(self)  # data read along with the handshake will not wake the poller

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Proven``."""
        return self._session.who

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``. Reads once; remaining data wakes the poller again."""
        if not self._open:
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        self._raise_fault()
        if not self._ended:
            self._read()
        length = self._decrypt()
        if self._ended and not length:
            self._end(self._ended)
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        frames = self._cutter.cut(self._buffer[:length]) if length else []
        if not frames:
            self._raise_fault()
        if self._cutter.fault or self._ended or length == len(self._buffer):
            self._poller.ring(self)  # continue in the next iteration
        return self._session.authenticate(self, frames)

    def expel(self, why: str) -> None:
        """Close the channel because the peer's credentials are invalid, and wake the poller."""
        self._ended = why
        self._poller.ring(self)

    def _read(self) -> None:
        try:
            length = self._sock.recv_into(self._buffer)
        except BlockingIOError:
            return
        except OSError as error:
            self._ended = error.strerror or str(error)
            return
        if length:
            self._session.arrived.write(self._buffer[:length])
        else:
            self._ended = "closed by the other side"

    def _decrypt(self) -> int:
        """Decrypt the received data into the scratch buffer, and return its length."""
        session, length = self._session, 0
        try:
            while length < len(self._buffer) and (session.arrived.pending or session.tls.pending()):
                room = self._buffer[length:]
                count = cast(int, session.tls.read(len(room), cast(bytearray, room)))
                if not count:
                    self._ended = self._ended or "closed by the other side"
                    break
                length += count
        except ssl.SSLWantReadError:
            pass  # the TLS record is incomplete
        except ssl.SSLError as error:
            self._ended = self._session.reason(error)
        return length

    def close(self) -> None:
        """See ``Channel.close``. Unsent data is lost."""
        if self._open and not self._unsent:
            with contextlib.suppress(OSError):
                self._sock.send(self._session.close_notify())
        super().close()

    def _wrap_sealed(self, frames: Iterable[bytes], frame_bytes_max: int) -> bytes:
        data = wrap(frames, frame_bytes_max)
        try:
            return self._session.seal(data) if data else data
        except ssl.SSLError as error:
            self._stop_sending(error)
            raise ChannelClosed(f"{self._remote}: {self._session.reason(error)}") from error


class TlsTransport:
    """The transport for ``tls://host:port`` URLs. It is not thread-safe.

    Args:
        credentials: The local certificate and the rules for verifying peers.
        frame_bytes_max: The maximum size of a sent or received frame.
        dial: The function that opens the underlying TCP connection.
    """

    schemes: tuple[str, ...] = ("tls",)

    def __init__(
        self,
        credentials: Credentials,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        dial: address.Dial = address.dial,
    ) -> None:
        self._dial = dial
        self._credentials = credentials
        self._frame_bytes_max = frame_bytes_max
        self._buffer = bytearray(READ_BYTES)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``."""
        where = address.parse(url, *self.schemes)
        stream = await self._dial(url, where, CONNECT_TIMEOUT_S)
        try:
            session = Session(self._credentials, listening=False, host=where.host)
            await client_handshake(url, stream, session)
        except BaseException:
            stream.socket.close()
            raise
        sock = socket.socket(fileno=stream.socket.detach())
        return self._channel(sock, session, doorbell)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport.listen``. A failed handshake is logged and reported to the client."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str, None]:
        listener = await address.bind(url, address.parse(url, *self.schemes), BACKLOG)
        bound = address.bound_url("tls", listener)

        async def welcome(
            stream: trio.SocketStream, session: Session | None, _: Callable[[], None]
        ) -> None:
            sock = socket.socket(fileno=stream.socket.detach())
            if session is None:
                accept(TcpChannel(sock, doorbell, self._buffer, self._frame_bytes_max))
            else:
                accept(self._channel(sock, session, doorbell))

        answer = wrap([self._credentials.refusal(WANTS_TLS)])
        reception = AcceptQueue(self._credentials, answer, welcome)
        async with reception.open(listener), trio.open_nursery() as nursery:
            nursery.start_soon(watch_certificates, self._credentials, bound)
            yield bound
            nursery.cancel_scope.cancel()

    def _channel(self, sock: socket.socket, session: Session, doorbell: Poller) -> TlsChannel:
        return TlsChannel(sock, session, doorbell, self._buffer, self._frame_bytes_max)
