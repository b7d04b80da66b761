"""An exclusive lock on a data directory, effective across processes and machines.

Two processes must never write the same log, because each would be unaware of the other's promises.
Two locks are needed:

- A ``flock`` on the directory itself. It excludes local processes even if the lock file is deleted,
  but a network file system does not propagate it to other machines.
- A record lock on the file named ``lock``, which a network file system forwards to its server. It
  is an open file description (OFD) lock, because a POSIX lock is released as soon as any code in
  the process closes the file.
"""

from __future__ import annotations

import errno
import os
import struct
from pathlib import Path
from typing import Protocol

from paxos.storage.base import DirectoryInUse, StorageError
from paxos.support.directory_pin import DirectoryPin
from paxos.support.forks import close_descriptor, open_descriptor

LOCK_NAME = "lock"
"""The lock file. It holds the owner's process ID for diagnostics, and is deleted on release."""

_FLOCK_STRUCT = struct.Struct("hhqqi0q")
"""``struct flock``: type, whence, start, length (0 means to the end), process ID (0)."""

_LOCKED_ERRNOS = frozenset({errno.EAGAIN, errno.EACCES})


class Lock(Protocol):
    """This process's lock on a data directory."""

    def release(self) -> None:
        """Release the lock."""


def acquire_lock(directory: Path) -> Lock:
    """Lock a directory until the lock is released or this process exits.

    Raises:
        DirectoryInUse: The directory is already locked.
        StorageError: The file system does not support locks.
        OSError: The directory does not exist or is not writable.
    """
    import fcntl

    descriptor = open_descriptor(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise _lock_error(directory, error) from None
        file = _acquire_lock_file(directory)
    except BaseException:
        close_descriptor(descriptor)
        raise
    return _DirectoryLock(descriptor, file, directory / LOCK_NAME)


def _acquire_lock_file(directory: Path) -> int:
    """Create and lock the lock file. Return its descriptor."""
    import fcntl

    path = directory / LOCK_NAME
    while True:
        # Do not truncate yet: the file may belong to another process until it is locked.
        file = open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
        try:
            try:
                _lock_file(file, fcntl.F_WRLCK)
            except OSError as error:
                raise _lock_error(directory, error) from None
            if _is_same_file(file, path):
                os.ftruncate(file, 0)
                _write_pid(file)
                return file
        except BaseException:
            close_descriptor(file)
            raise
        close_descriptor(file)  # another machine released and deleted this file; create a new one


def _write_pid(file: int) -> None:
    try:
        os.pwrite(file, f"{os.getpid()}\n".encode("ascii"), 0)
    except OSError as error:
        # Only messages need the process ID, and an edge must start on a full disk.
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def _is_same_file(file: int, path: Path) -> bool:
    # Use open rather than stat: open always contacts the file server, while stat may be cached.
    try:
        with path.open("rb") as current:
            return os.path.sameopenfile(file, current.fileno())
    except FileNotFoundError:
        return False


def read_holder_pid(directory: Path) -> int | None:
    """Return the process ID in a directory's lock file, if it is a live local process.

    The file must be locked too. A copy of a directory names the process of its original, and after
    a crash another process may have the ID, as process 1 does in every container.
    """
    process = None
    try:
        with (directory / LOCK_NAME).open("rb") as file:
            process = int(file.read())
            if _is_unlocked(file.fileno()):
                return None
        os.kill(process, 0)
    except PermissionError:
        return process  # it runs as another user
    except OSError, ValueError, OverflowError:
        return None
    return process


def _is_unlocked(descriptor: int) -> bool:
    """Whether a file is known to have no lock. Only OFD locks can be tested without taking them."""
    import fcntl

    if not hasattr(fcntl, "F_OFD_GETLK"):
        return False
    wanted = _FLOCK_STRUCT.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
    try:
        kind, *_ = _FLOCK_STRUCT.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, wanted))
    except OSError:
        return False
    return bool(kind == fcntl.F_UNLCK)


def _lock_error(directory: Path, error: OSError) -> StorageError:
    if error.errno not in _LOCKED_ERRNOS:
        return StorageError(
            f"{directory}: cannot be locked against other machines: {error.strerror}; use a local"
            " disk, or enable locking on the file server"
        )
    process = read_holder_pid(directory)
    owner = "another process" if process is None else f"process {process}"
    location = " on this machine or another" if process is None else ""
    return DirectoryInUse(
        f"{directory}: {owner} is using this data directory{location}; stop it first, or use"
        " another directory. If these are the workers of a web server, pass shared=True to"
        " open_node"
    )


def _lock_file(descriptor: int, kind: int) -> None:
    """Lock a whole file that is open for writing, or unlock it."""
    import fcntl

    if hasattr(fcntl, "F_OFD_SETLK"):
        try:
            fcntl.fcntl(
                descriptor, fcntl.F_OFD_SETLK, _FLOCK_STRUCT.pack(kind, os.SEEK_SET, 0, 0, 0)
            )
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        else:
            return
    # macOS and kernels without OFD locks. There, flock also reaches the file server.
    fcntl.flock(
        descriptor, fcntl.LOCK_UN if kind == fcntl.F_UNLCK else fcntl.LOCK_EX | fcntl.LOCK_NB
    )


class _DirectoryLock:
    __slots__ = ("_directory", "_file", "_path", "_pid", "_pin")

    def __init__(self, directory: int, file: int, path: Path) -> None:
        self._directory = directory
        self._file = file
        self._path = path
        self._pid = os.getpid()
        self._pin = DirectoryPin(path.parent)

    def release(self) -> None:
        """Release both locks, then close their descriptors.

        Closing alone is not enough, because a child that was just forked, or forked by compiled
        code, still has copies of the descriptors. In a child, this does nothing.
        """
        import fcntl

        if self._pid != os.getpid():
            return
        if self._pin.is_in_place:
            self._path.unlink(missing_ok=True)
        _lock_file(self._file, fcntl.F_UNLCK)
        fcntl.flock(self._directory, fcntl.LOCK_UN)
        close_descriptor(self._file)
        close_descriptor(self._directory)
