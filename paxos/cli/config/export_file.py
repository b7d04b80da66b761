"""The file that ``paxos config export --output`` writes, which only its owner can read."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable
from pathlib import Path

from paxos.cli.data.export import exit_on_signals
from paxos.cli.exits import CommandError, Exit
from paxos.storage.disk import PRIVATE_MODE, unique_temp_name, write_atomically

_TEMP_STEM_CHARS_MAX = 50
"""Even at four bytes for each character, this leaves room for the suffix in a name of 255 bytes."""


def write_export(path: Path, pieces: Iterable[str]) -> None:
    """Replace a file atomically, so that a failure leaves the previous export whole.

    A symlink stays, and its target is replaced. A pipe, a device or an open descriptor such as
    ``/dev/stdout`` cannot be replaced, so it is written directly.

    Raises:
        CommandError: The file cannot be written.
    """
    chunks = (piece.encode() for piece in pieces)
    try:
        if _is_stream(path):
            _append(path, chunks)
        else:
            _replace(path.resolve(), chunks)
    except OSError as error:
        hint = ""
        if error.errno in (errno.EBUSY, errno.EACCES, errno.EROFS) and os.access(path, os.W_OK):
            hint = (
                "The export replaces the file, so its directory must be writable, and the file must"
                " not be a mount point. To overwrite it in place, redirect standard output instead."
            )
        message = f"{path}: cannot be written: {error.strerror or error}"
        raise CommandError(Exit.USAGE, message, hint) from error


def _is_stream(path: Path) -> bool:
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            return True
    except FileNotFoundError:
        return False
    # ``/dev/stdout`` looks like a regular file if the shell has redirected it to one.
    descriptors = Path("/dev/fd").resolve()
    while path.parent.resolve() != descriptors:
        if not path.is_symlink():
            return False
        path = path.parent / path.readlink()
    return True


def _append(path: Path, chunks: Iterable[bytes]) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_APPEND), "wb") as file:
        mode = os.fstat(file.fileno()).st_mode
        if stat.S_ISREG(mode) and mode & 0o077:
            os.fchmod(file.fileno(), PRIVATE_MODE)
        file.writelines(chunks)


def _replace(path: Path, chunks: Iterable[bytes]) -> None:
    if path.exists() and not os.access(path, os.W_OK):  # a rename would ignore its permissions
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
    temp_name = unique_temp_name(Path(path.name[:_TEMP_STEM_CHARS_MAX]))
    with exit_on_signals():  # no later export would delete the temporary file
        write_atomically(path, chunks, temp_name=temp_name)
