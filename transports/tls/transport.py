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
from transports.framing import encode_frames
from transports.tcp import CONNECT_TIMEOUT_S, LISTEN_BACKLOG, TcpChannel
from transports.tls.accept_queue import AcceptQueue
from transports.tls.session import TLS_REQUIRED_ERROR, Session
from transports.tls.stream import client_handshake, register_listener

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.net.poller import Poller
    from paxos.security.credentials import Credentials

READ_BUFFER_BYTES = 64 * 1024
"""The size of one socket read. A connection's TLS buffer can reach this size and never shrinks."""


class TlsChannel(TcpChannel):
    """One TLS connection.

    Args:
        sock: A connected socket.
        session: A session whose handshake is complete.
        poller: The poller to register with.
        buffer: A scratch buffer for reads, shared by all channels of a transport.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    def __init__(
        self,
        sock: socket.socket,
        session: Session,
        poller: Poller,
        buffer: bytearray,
        frame_bytes_max: int,
    ) -> None:
        super().__init__(sock, poller, buffer, frame_bytes_max)
        self._session = session
        self._decrypt_into = cast("Callable[[int, memoryview], int]", session.tls.read)
        self._eof_reason = ""
        """Why no more data can be read. Data received earlier is returned first."""
        self._is_amid_record = False
        session.watch(self)
        if session.incoming.pending:
            poller.wake(self)  # data read along with the handshake will not wake the poller

    @property
    def is_amid_frame(self) -> bool:
        """Whether a frame, or a TLS record that hides the start of one, is partially received."""
        return self._is_amid_record or self._decoder.is_amid_frame

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Authenticated``."""
        return self._session.who

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``. Reads once; remaining data wakes the poller again."""
        if not self._is_open:
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        decoder, buffer = self._decoder, self._buffer
        if decoder.error:
            self._raise_if_invalid()
        if not self._eof_reason:
            try:
                if length := self._sock.recv_into(buffer):
                    self._session.incoming.write(buffer[:length])
                else:
                    self._eof_reason = "closed by the other side"
            except BlockingIOError:
                pass
            except OSError as error:
                self._eof_reason = error.strerror or str(error)
        if not (length := self._decrypt()):
            if self._eof_reason:
                self._close(self._eof_reason)
                raise ChannelClosed(f"{self._remote}: {self._close_reason}")
            return []
        if not (frames := decoder.feed(buffer[:length])):
            self._raise_if_invalid()
        if decoder.error or self._eof_reason or length == len(buffer):
            self._poller.wake(self)  # continue in the next iteration
        return self._session.authenticate(self, frames)

    def revoke(self, reason: str) -> None:
        """Close the channel because the peer's credentials are invalid, and wake the poller."""
        if not self._session.awaits_first_frame:
            self._eof_reason = reason
            self._poller.wake(self)

    def _decrypt(self) -> int:
        """Decrypt the received data into the scratch buffer, and return its length."""
        session, target, length = self._session, self._buffer, 0
        if not (session.incoming.pending or session.tls.pending()):
            return 0
        try:
            while count := self._decrypt_into(room := len(target), target):
                length += count
                self._is_amid_record = False
                # A read that leaves room has taken its whole record, so ``tls`` holds nothing.
                if count == room or not session.incoming.pending:
                    return length
                target = target[count:]
            self._eof_reason = self._eof_reason or "closed by the other side"
        except ssl.SSLWantReadError:
            self._is_amid_record = True
        except ssl.SSLError as error:
            self._eof_reason = self._session.describe_error(error)
        return length

    def close(self) -> None:
        """See ``Channel.close``. Unsent data is lost."""
        if self._is_open and not self._unsent_bytes:
            with contextlib.suppress(OSError):
                self._sock.send(self._session.close_notify())
        super().close()

    def _encode(self, frames: Iterable[bytes], frame_bytes_max: int) -> bytes:
        try:
            return self._session.encrypt(encode_frames(frames, frame_bytes_max))
        except ssl.SSLError as error:
            self._stop_sending(error)
            raise ChannelClosed(f"{self._remote}: {self._session.describe_error(error)}") from error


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
        self._buffer = bytearray(READ_BUFFER_BYTES)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``."""
        target = address.parse(url, *self.schemes)
        stream = await self._dial(url, target, CONNECT_TIMEOUT_S)
        try:
            session = Session(self._credentials, server_side=False, host=target.host)
            await client_handshake(url, stream, session)
        except BaseException:
            stream.socket.close()
            raise
        sock = socket.socket(fileno=stream.socket.detach())
        return self._create_channel(sock, session, doorbell)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport.listen``. A failed handshake is logged and reported to the client."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, poller: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str]:
        listener = await address.bind(url, address.parse(url, *self.schemes), LISTEN_BACKLOG, None)
        bound_url = address.bound_url("tls", listener)

        async def on_accept(
            stream: trio.SocketStream, session: Session | None, _: Callable[[], None]
        ) -> None:
            sock = socket.socket(fileno=stream.socket.detach())
            if session is None:
                accept(TcpChannel(sock, poller, self._buffer, self._frame_bytes_max))
            else:
                accept(self._create_channel(sock, session, poller))

        rejection_response = encode_frames([self._credentials.refusal(TLS_REQUIRED_ERROR)])
        accept_queue = AcceptQueue(self._credentials, rejection_response, on_accept)
        async with accept_queue.open(listener), trio.open_nursery() as nursery:
            register_listener(nursery, self._credentials, bound_url)
            yield bound_url
            nursery.cancel_scope.cancel()

    def _create_channel(self, sock: socket.socket, session: Session, poller: Poller) -> TlsChannel:
        return TlsChannel(sock, session, poller, self._buffer, self._frame_bytes_max)
