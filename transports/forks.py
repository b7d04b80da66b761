"""Listening sockets that a forked child does not keep open; see ``paxos.support.forks``."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

from paxos.support.forks import close_on_fork


@contextlib.contextmanager
def shutdown_on_exit(sock: socket.socket) -> Iterator[None]:
    """Stop listening on exit, even if a child has not yet dropped its copy of ``sock``."""
    close_on_fork(sock)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # in a child, or on macOS, which does not allow it
            sock.shutdown(socket.SHUT_RDWR)
