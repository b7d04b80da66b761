"""The data directory of a node in development mode.

| entry              | meaning                                                         |
|--------------------|-----------------------------------------------------------------|
| ``development``    | the stamp, which keeps every other kind of node out             |
| ``state.snapshot`` | the state after the last acknowledged write                     |
| ``aside-N``        | a state that could not be kept, as a development directory too  |
| ``.gitignore``     | keeps all of it out of git                                      |

It has no log and no ``cluster.toml``, so no command can take it for a member of a cluster. Other
entries, such as the locks of the workers, are left alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from paxos.cluster import FILE_NAME
from paxos.core.errors import ConfigurationInvalid
from paxos.formation.files import NodeFileSystem
from paxos.storage.base import StorageFailed
from paxos.storage.directory import CANDIDATE_FILE
from paxos.storage.disk import (
    LOCK_NAME,
    LOST_AND_FOUND,
    TEMPORARY_SUFFIX,
    fsync_directory,
    write_atomically,
)

STAMP_FILE = "development"
STATE_FILE = "state.snapshot"

CURRENT = "."
"""The place of the current state, as opposed to ``aside-N``."""

_ASIDE_PATTERN = re.compile(r"aside-([1-9][0-9]*)")
_IGNORE_FILE = ".gitignore"
_STAMP_TEXT = "This directory belongs to a multipaxos node in development mode.\n"


def refuse_if_stamped(files: NodeFileSystem, path: Path) -> None:
    """Keep a node that is not in development mode from a development directory.

    Raises:
        ConfigurationInvalid: The directory is stamped.
    """
    # A production directory may have a file or subdirectory of that name.
    if files.exists(STAMP_FILE) and not files.exists(FILE_NAME) and (path / STAMP_FILE).is_file():
        raise ConfigurationInvalid(
            f"{path} was created in development mode, and has no log that a cluster could use. Set"
            " PAXOS_DEV=1 to go on with it, or give this node a new directory"
        )


class DevelopmentDirectory:
    """A locked directory that is new or stamped.

    Raises:
        ConfigurationInvalid: It has other data, such as that of a production node.
    """

    def __init__(self, files: NodeFileSystem, path: Path) -> None:
        self._files = files
        self.path = path
        names = [name for name in files.names() if not _is_no_data(name)]
        if STAMP_FILE in names:  # a node that ignores the stamp may have left its own data here
            names = [name for name in names if name in (FILE_NAME, CANDIDATE_FILE)]
        if names:
            raise ConfigurationInvalid(
                f"{path} has data that is not from development mode ({', '.join(names[:3])}), so"
                " nothing was changed. Give development mode a new directory, or turn it off"
                " (PAXOS_DEV)"
            )

    def read_state(self, place: str = CURRENT) -> bytes | None:
        """Return the saved state, or None if there is none."""
        with self._wrap_errors():
            try:
                return (self.path / place / STATE_FILE).read_bytes()
            except FileNotFoundError, NotADirectoryError:
                return None

    def stamp(self) -> None:
        """Mark the directory, before its first state is written."""
        if not self._files.exists(STAMP_FILE):
            self._files.write(STAMP_FILE, _STAMP_TEXT)
        if not self._files.exists(_IGNORE_FILE):
            self._files.write(_IGNORE_FILE, "*\n")

    def write_state(self, pieces: Iterable[bytes]) -> None:
        """Replace the saved state, atomically and durably."""
        self._check_in_place()
        with self._wrap_errors():
            write_atomically(self.path / STATE_FILE, pieces)

    def list_aside(self) -> list[str]:
        """Return the subdirectories for other states, newest first."""
        return [f"aside-{number}" for number in sorted(self._aside_numbers(), reverse=True)]

    def _aside_numbers(self) -> list[int]:
        return [int(each[1]) for each in map(_ASIDE_PATTERN.fullmatch, self._files.names()) if each]

    def remove_aside(self, name: str) -> None:
        """Delete a state that has become the current one. Other files beside it stay."""
        with self._wrap_errors():
            others = {each.name for each in (self.path / name).iterdir()} - {STAMP_FILE, STATE_FILE}
        self._files.remove(f"{name}/{STATE_FILE}" if others else name)

    def copy_aside(self) -> Path:
        """Copy the saved state to a new subdirectory, and return that."""
        path = self.path / self._make_subdirectory()
        with self._wrap_errors():
            write_atomically(path / STATE_FILE, [(self.path / STATE_FILE).read_bytes()])
            fsync_directory(self.path)
        return path

    def _make_subdirectory(self) -> str:
        name = f"aside-{max(self._aside_numbers(), default=0) + 1}"
        with self._wrap_errors():
            (self.path / name).mkdir()
        self._files.write(f"{name}/{STAMP_FILE}", _STAMP_TEXT)
        return name

    def _check_in_place(self) -> None:
        if not self._files.is_in_place():
            raise StorageFailed(
                f"{self.path} was moved or deleted while the node was running: restart the node"
            )

    @contextmanager
    def _wrap_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._check_in_place()
            raise StorageFailed(
                f"{self.path / STATE_FILE}: cannot be used: {error.strerror or error}; the node"
                " needs a writable directory on a working disk"
            ) from error


def _is_no_data(name: str) -> bool:
    is_known = name in (LOCK_NAME, LOST_AND_FOUND, f"{STAMP_FILE}{TEMPORARY_SUFFIX}")
    return is_known or name.startswith((".", "workers."))
