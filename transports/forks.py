"""Sockets that a forked child does not keep open.

A child, such as a worker of a process pool, inherits every descriptor. Its copy of a listening
socket would keep the port in use after the node has stopped, and its copy of a connection would
hide from the other side that the node is gone.
"""

from __future__ import annotations

import contextlib
import os
import socket
import weakref
from collections.abc import Iterator

_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def close_on_fork(sock: socket.socket) -> socket.socket:
    """Make every forked child drop its copy of ``sock``. Return ``sock``."""
    _sockets.add(sock)
    return sock


@contextlib.contextmanager
def shutdown_on_exit(sock: socket.socket) -> Iterator[None]:
    """Stop listening on exit, even if a child has not yet dropped its copy of ``sock``."""
    close_on_fork(sock)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # in a child, or on macOS, which does not allow it
            sock.shutdown(socket.SHUT_RDWR)


def _close_inherited_sockets() -> None:
    """Replace each socket by /dev/null, so that its descriptor number stays reserved."""
    if inherited_fds := [each.fileno() for each in _sockets if each.fileno() >= 0]:
        devnull_fd = os.open(os.devnull, os.O_RDONLY)
        for descriptor in inherited_fds:
            os.dup2(devnull_fd, descriptor, inheritable=False)
        os.close(devnull_fd)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_sockets)
