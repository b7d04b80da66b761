"""Unix sockets: the frames of TCP, for programs on one machine.

Who may connect is decided by the permissions of the socket's file and of its directory. Owns that
file: one that a killed process left behind is replaced, and nothing else ever is.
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
from transports.framing import READ_BYTES
from transports.tcp import BACKLOG, Accepting, TcpChannel


class UnixTransport:
    """Makes channels for ``unix:///path/of/a/socket``; for one thread.

    Args:
        frame_bytes_max: The largest frame that is sent or taken.
    """

    schemes: tuple[str, ...] = ("unix",)

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._buffer = bytearray(READ_BYTES)

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See the port."""
        await trio.lowlevel.checkpoint()
        try:
            sock = _connected(path_of(url))
        except OSError as error:
            raise TransportError(f"{url}: cannot connect: {error.strerror or error}") from error
        return TcpChannel(sock, doorbell, self._buffer, self._frame_bytes_max)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See the port."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str, None]:
        def take(sock: socket.socket) -> None:
            accept(TcpChannel(sock, doorbell, self._buffer, self._frame_bytes_max))

        with _listening(url) as listener, Accepting(listener, take) as accepting:
            doorbell.watch_readable(listener, accepting.take_all)
            try:
                yield url
            finally:
                doorbell.forget(listener)


def path_of(url: str) -> Path:
    """Return the file that ``url`` names: all behind ``unix://``, as it is written.

    Raises:
        TransportError: That is no absolute path.
    """
    if not url.startswith("unix:///") or "\0" in url:
        raise TransportError(
            f"{url!r} is not a url like unix:///run/paxos/edge.sock, with an absolute path"
        )
    return Path(url.removeprefix("unix://"))


def _connected(path: Path) -> socket.socket:
    """Connect without waiting: the kernel takes such a connection at once, or refuses it."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.setblocking(False)
        sock.connect(str(path))
    except OSError:
        sock.close()
        raise
    return sock


@contextlib.contextmanager
def _listening(url: str) -> Iterator[socket.socket]:
    path = path_of(url)
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            _remove_if_left_behind(path)
            listener.bind(str(path))
        except OSError as error:
            raise TransportError(f"{url}: {_reason(error, path)}") from error
        try:
            listener.setblocking(False)
            listener.listen(BACKLOG)
            yield listener
        finally:
            path.unlink(missing_ok=True)


def _remove_if_left_behind(path: Path) -> None:
    if path.is_socket():
        try:
            _connected(path).close()
        except ConnectionRefusedError:
            path.unlink()


def _reason(error: OSError, path: Path) -> str:
    if error.errno == errno.EADDRINUSE and path.is_socket():
        return "it is in use: another process listens there; stop it, or choose another path"
    if error.errno == errno.EADDRINUSE:
        return "something is there that is no socket; choose another path"
    if error.errno == errno.ENOENT:
        return f"there is no directory {path.parent}; make it first"
    if error.errno in (None, errno.ENAMETOOLONG):  # Python refuses a long one without a number
        return "the path is too long for a socket; choose one of less than 100 bytes"
    return f"cannot listen there: {error.strerror}"
