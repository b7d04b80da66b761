"""Detection of a directory that was replaced while it was in use, such as by a late mount.

Files are created and deleted by path. After a volume is mounted over a directory, the same paths
lead to the volume's own log, which compaction would then delete.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path


class DirectoryPin:
    """Remembers which directory a path leads to now, or once it exists."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._inode = self._read_inode()

    @property
    def is_in_place(self) -> bool:
        """Whether the path still leads to the same directory."""
        inode = self._read_inode()
        self._inode = self._inode or inode
        return inode == self._inode

    def check(self) -> None:
        """Raise ``OSError`` unless the path still leads to the same directory."""
        if not self.is_in_place:
            raise OSError(errno.ESTALE, f"{self._path} was replaced, moved or mounted over")

    def _read_inode(self) -> tuple[int, int] | None:
        try:
            status = os.stat(self._path)
        except FileNotFoundError, NotADirectoryError:
            return None
        return status.st_dev, status.st_ino
