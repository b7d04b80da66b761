"""Files, locks and sockets that a forked child does not keep open.

A child, such as a worker of a process pool, inherits every descriptor, and may outlive the node.
Its copies would keep the data directory locked, the port in use and deleted log files on the disk.
They would also hide from the other side of a connection that the node is gone.

A child only drops its copies. Unlocking or shutting down one would affect the parent too.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol


class _Socket(Protocol):
    def fileno(self) -> int: ...


_sockets: weakref.WeakSet[_Socket] = weakref.WeakSet()
_descriptors: set[int] = set()

_fork_lock = threading.RLock()
"""Delays a fork while a file is open but not in ``_descriptors``."""


def close_on_fork[S: _Socket](sock: S) -> S:
    """Make every forked child drop its copy of ``sock``. Return ``sock``."""
    _sockets.add(sock)
    return sock


def open_descriptor(path: Path, flags: int, mode: int = 0o666) -> int:
    """Like ``os.open``, but a forked child drops its copy. Close it with ``close_descriptor``."""
    with _fork_lock:
        descriptor = os.open(path, flags, mode)
        _descriptors.add(descriptor)
    return descriptor


def close_descriptor(descriptor: int) -> None:
    """Close the result of ``open_descriptor``."""
    with _fork_lock:
        _descriptors.discard(descriptor)
        os.close(descriptor)


@contextmanager
def hold_flock(path: Path, flags: int) -> Iterator[None]:
    """Wait for an exclusive lock on a file or directory, which a forked child does not keep."""
    import fcntl

    descriptor = open_descriptor(path, flags)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        close_descriptor(descriptor)


def _drop_inherited() -> None:
    """Replace each descriptor by /dev/null, so that its number stays reserved for its owner."""
    _fork_lock.release()
    inherited = _descriptors | {each.fileno() for each in _sockets if each.fileno() >= 0}
    # A daemon closes all descriptors, so at its next fork these numbers belong to other files.
    _descriptors.clear()
    _sockets.clear()
    if inherited:
        devnull = os.open(os.devnull, os.O_RDONLY)
        for descriptor in inherited:
            os.dup2(devnull, descriptor, inheritable=False)
        os.close(devnull)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_fork_lock.acquire,
        after_in_parent=_fork_lock.release,
        after_in_child=_drop_inherited,
    )
