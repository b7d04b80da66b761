"""The plaintext TCP transport, for replicas and clients on one network.

It minimizes system calls: each event loop iteration does one read and at most one write per
channel, and there is no task per connection.
"""

from __future__ import annotations

import contextlib
import errno
import math
import socket
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from itertools import islice
from typing import TYPE_CHECKING

from paxos.support.forks import close_on_fork
from paxos.transport import FRAME_BYTES_MAX, Channel, ChannelClosed, FrameInvalid
from transports import address
from transports.forks import shutdown_on_exit
from transports.framing import READ_BUFFER_BYTES, UNEXPECTED_TLS_ERROR, FrameDecoder, encode_frames
from transports.rejection_log import log_rejection

if TYPE_CHECKING:
    import trio

    from paxos.net.poller import Poller

CONNECT_TIMEOUT_S = 3.0
"""Timeout of one connection attempt. Retrying is up to the caller."""

LISTEN_BACKLOG = 1024
"""The listen backlog. It is large because all clients may reconnect at once."""

ACCEPTS_PER_ITERATION_MAX = 64
"""Maximum number of connections accepted per event loop iteration, so frames are not delayed."""

BUFFERS_PER_SEND_MAX = 64
"""Maximum number of buffers per ``sendmsg`` call, well below the kernel's limit."""

_FD_LIMIT_ERRNOS = (errno.EMFILE, errno.ENFILE)


class TcpChannel:
    """One TCP connection.

    Args:
        sock: A connected socket.
        doorbell: The poller to register with.
        buffer: A scratch buffer for reads, shared by all channels of a transport.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    def __init__(
        self, sock: socket.socket, doorbell: Poller, buffer: bytearray, frame_bytes_max: int
    ) -> None:
        sock.setblocking(False)
        address.configure_socket(sock)
        self._sock = close_on_fork(sock)
        self._poller = doorbell
        self._buffer = memoryview(buffer)
        self._frame_bytes_max = frame_bytes_max
        self._decoder = FrameDecoder(frame_bytes_max, len(buffer))
        self._remote = address.remote_address(sock)
        self._send_buffer: deque[memoryview] = deque()
        """The send buffer. Its total length is ``_unsent_bytes``."""
        self._unsent_bytes = 0
        self._close_reason = ""
        """Why the channel is closed for sending. Received data can still be read."""
        self._is_open = True
        """Whether the socket is open and registered with the poller."""
        doorbell.watch_channel(sock, self, self._flush)

    @property
    def remote(self) -> str:
        """The remote address."""
        return self._remote

    @property
    def unsent_bytes(self) -> int:
        """Bytes in the send buffer."""
        return self._unsent_bytes

    @property
    def closed(self) -> bool:
        """Whether the channel is closed for sending."""
        return bool(self._close_reason)

    @property
    def held_bytes(self) -> int:
        """Bytes buffered for a partial frame; see ``paxos.transport.BufferingChannel``."""
        return self._decoder.held_bytes

    @property
    def is_amid_frame(self) -> bool:
        """Whether a frame is partially received."""
        return self._decoder.is_amid_frame

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``Channel.send_nowait``."""
        if self._close_reason:
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        data = self._encode(frames, self._frame_bytes_max)
        if self._unsent_bytes:
            self._send_buffer.append(memoryview(data))
            self._unsent_bytes += len(data)
            return
        try:
            sent = self._sock.send(data)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self._stop_sending(error)
            raise ChannelClosed(f"{self._remote}: {self._close_reason}") from error
        if sent < len(data):
            self._send_buffer.append(memoryview(data)[sent:])
            self._unsent_bytes = len(data) - sent
            self._poller.want_writable(self._sock, True)

    def send_from_standby(self, frames: Iterable[bytes]) -> bool:
        """See ``paxos.transport.StandbyChannel``."""
        with contextlib.suppress(ChannelClosed):  # the poller returns the channel, which reports it
            self.send_nowait(frames)
        unsent_bytes = math.inf
        while 0 < self._unsent_bytes < unsent_bytes:  # one flush sends a limited number of buffers
            unsent_bytes = self._unsent_bytes
            self._flush()
        return not self._close_reason

    def abort(self) -> None:
        """See ``paxos.transport.StandbyChannel``."""
        self.close()

    def _encode(self, frames: Iterable[bytes], frame_bytes_max: int) -> bytes:
        return encode_frames(frames, frame_bytes_max)

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``. Reads once; remaining data wakes the poller again."""
        if not self._is_open:
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        if self._decoder.error:
            self._raise_if_invalid()
        try:
            length = self._sock.recv_into(self._buffer)
        except BlockingIOError:
            return []
        except OSError as error:
            self._close(_describe_error(error))
            raise ChannelClosed(f"{self._remote}: {self._close_reason}") from error
        if not length:
            self._close("closed by the other side")
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        frames = self._decoder.feed(self._buffer[:length])
        if not frames:
            self._raise_if_invalid()
        elif self._decoder.error:
            # Return the valid frames now, and raise the error in the next iteration.
            self._poller.wake(self)
        return frames

    def close(self) -> None:
        """See ``Channel.close``. Unsent data is lost."""
        self._close("closed by this side")

    def _raise_if_invalid(self) -> None:
        error = self._decoder.error
        if error:
            if error == UNEXPECTED_TLS_ERROR:
                log_rejection(self._remote, error)
            self._close(error)
            raise FrameInvalid(f"{self._remote}: {error}")

    def _flush(self) -> None:
        """Send more of the send buffer. The poller calls this when the socket is writable."""
        try:
            sent = self._sock.sendmsg(list(islice(self._send_buffer, BUFFERS_PER_SEND_MAX)))
        except BlockingIOError:
            return
        except OSError as error:
            self._stop_sending(error)
            return
        self._unsent_bytes -= sent
        while self._send_buffer and sent >= len(self._send_buffer[0]):
            sent -= len(self._send_buffer.popleft())
        if sent:
            self._send_buffer[0] = self._send_buffer[0][sent:]
        if not self._unsent_bytes:
            self._poller.want_writable(self._sock, False)

    def _stop_sending(self, error: OSError) -> None:
        """Close the channel for sending after an error. Received data can still be read."""
        self._close_reason = _describe_error(error)
        self._send_buffer.clear()
        self._unsent_bytes = 0
        self._poller.want_writable(self._sock, False)
        self._poller.wake(self)

    def _close(self, reason: str) -> None:
        if not self._is_open:
            return
        self._is_open = False
        self._close_reason = reason
        self._send_buffer.clear()
        self._unsent_bytes = 0
        self._poller.forget(self._sock)
        self._sock.close()


class TcpTransport:
    """The transport for ``tcp://host:port`` URLs. It is not thread-safe.

    Args:
        frame_bytes_max: The maximum size of a sent or received frame.
        dial: The function that opens connections.
    """

    schemes: tuple[str, ...] = ("tcp",)

    def __init__(
        self, frame_bytes_max: int = FRAME_BYTES_MAX, dial: address.Dial = address.dial
    ) -> None:
        self._dial = dial
        self._frame_bytes_max = frame_bytes_max
        self._buffer = bytearray(READ_BUFFER_BYTES)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``."""
        target = address.parse(url, *self.schemes)
        stream = await self._dial(url, target, CONNECT_TIMEOUT_S)
        sock = socket.socket(fileno=stream.socket.detach())
        return TcpChannel(sock, doorbell, self._buffer, self._frame_bytes_max)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport.listen``."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, poller: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str]:
        listener = await address.bind(url, address.parse(url, *self.schemes), LISTEN_BACKLOG)

        def on_accept(sock: socket.socket) -> None:
            accept(TcpChannel(sock, poller, self._buffer, self._frame_bytes_max))

        with listener, SocketAcceptor(listener, on_accept) as acceptor:
            poller.watch_readable(listener, acceptor.accept_pending)
            try:
                yield address.bound_url("tcp", listener)
            finally:
                poller.forget(listener)


class SocketAcceptor:
    """Accepts connections from a listening socket, and survives running out of file descriptors.

    It keeps a spare descriptor. On EMFILE or ENFILE, it releases the spare, accepts one pending
    connection and closes it. Otherwise that connection would keep the listening socket readable
    forever.
    """

    def __init__(self, listener: socket.socket, on_accept: Callable[[socket.socket], None]) -> None:
        self._listener = listener
        self._on_accept = on_accept
        self._spare_socket = close_on_fork(listener.dup())
        self._exit_stack = contextlib.ExitStack()

    def accept_pending(self) -> None:
        """Accept the pending connections. Call this when the listening socket is readable."""
        for _ in range(ACCEPTS_PER_ITERATION_MAX):
            try:
                sock, _ = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _FD_LIMIT_ERRNOS:
                    # This connection failed while queued, which does not affect the next one.
                    continue
                self._reject_next_connection()
                return
            self._on_accept(close_on_fork(sock))

    def _reject_next_connection(self) -> None:
        self._spare_socket.close()
        with contextlib.suppress(OSError):
            self._listener.accept()[0].close()
        with contextlib.suppress(OSError):
            # If another thread took the descriptor, there is no spare until the next attempt.
            self._spare_socket = close_on_fork(self._listener.dup())

    def __enter__(self) -> SocketAcceptor:
        self._exit_stack.enter_context(shutdown_on_exit(self._listener))
        return self

    def __exit__(self, *_: object) -> None:
        self._spare_socket.close()
        self._exit_stack.close()


def _describe_error(error: OSError) -> str:
    return error.strerror or str(error)
