"""The Unix domain socket transport, with the same framing as TCP.

Access is controlled by the permissions of the socket file and its directory. A stale socket file
from a killed process is replaced; any other existing file is left alone.
"""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import trio

from paxos.net.poller import Poller
from paxos.transport import FRAME_BYTES_MAX, Channel, TransportError
from transports.framing import READ_BUFFER_BYTES
from transports.tcp import LISTEN_BACKLOG, SocketAcceptor, TcpChannel


class UnixTransport:
    """The transport for ``unix:///path/to/socket`` URLs. It is not thread-safe.

    Args:
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    schemes: tuple[str, ...] = ("unix",)

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._buffer = bytearray(READ_BUFFER_BYTES)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``."""
        await trio.lowlevel.checkpoint()
        try:
            sock = _connect_socket(parse_socket_path(url))
        except OSError as error:
            raise TransportError(f"{url}: cannot connect: {error.strerror or error}") from error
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
        def on_accept(sock: socket.socket) -> None:
            accept(TcpChannel(sock, poller, self._buffer, self._frame_bytes_max))

        with _open_listener(url) as listener, SocketAcceptor(listener, on_accept) as acceptor:
            poller.watch_readable(listener, acceptor.accept_pending)
            try:
                yield url
            finally:
                poller.forget(listener)


def parse_socket_path(url: str) -> Path:
    """Return the socket path of ``url``: everything after ``unix://``, without decoding.

    Raises:
        TransportError: The path is not absolute.
    """
    if not url.startswith("unix:///") or "\0" in url:
        raise TransportError(
            f"{url!r} is not a url like unix:///run/paxos/edge.sock, with an absolute path"
        )
    return Path(url.removeprefix("unix://"))


def _connect_socket(path: Path) -> socket.socket:
    """Connect without blocking. The kernel accepts or refuses a Unix connection immediately."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.setblocking(False)
        sock.connect(str(path))
    except OSError:
        sock.close()
        raise
    return sock


@contextlib.contextmanager
def _open_listener(url: str) -> Iterator[socket.socket]:
    path = parse_socket_path(url)
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            _remove_stale_socket(path)
            listener.bind(str(path))
        except OSError as error:
            raise TransportError(f"{url}: {_describe_bind_error(error, path)}") from error
        try:
            listener.setblocking(False)
            listener.listen(LISTEN_BACKLOG)
            yield listener
        finally:
            path.unlink(missing_ok=True)


def _remove_stale_socket(path: Path) -> None:
    if path.is_socket():
        try:
            _connect_socket(path).close()
        except ConnectionRefusedError:
            path.unlink()


def _describe_bind_error(error: OSError, path: Path) -> str:
    if error.errno == errno.EADDRINUSE and path.is_socket():
        return (
            "the socket is in use: another process listens there; stop it, or choose another path"
        )
    if error.errno == errno.EADDRINUSE:
        return "the path exists and is not a socket; choose another path"
    if error.errno == errno.ENOENT:
        return f"directory {path.parent} does not exist; create it first"
    if error.errno in (None, errno.ENAMETOOLONG):  # Python rejects a long path without an errno
        return "the path is too long for a socket; choose one of less than 100 bytes"
    return f"cannot listen there: {error.strerror}"
