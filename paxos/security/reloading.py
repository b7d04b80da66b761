"""Hot reload of a value that comes from files, with retries.

A load can fail without the files being wrong for good: a renewed certificate may become valid in a
few seconds, or its permissions may be fixed. So a change counts as handled only once it has loaded.
Until then the previous value stays in use, and each ``refresh`` tries again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Generic, TypeVar

from paxos.security.settings import CredentialsInvalid

T = TypeVar("T")


class Reloading(Generic[T]):
    """The latest value that could be loaded from some files.

    Args:
        paths: The files; None stands for one that is not configured.
        load: Reads them. Raises CredentialsInvalid if they cannot be used.

    Raises:
        CredentialsInvalid: The first load failed.
    """

    def __init__(self, paths: Iterable[Path | None], load: Callable[[], T]) -> None:
        self._paths = [path for path in paths if path is not None]
        self._load = load
        self._error = ""  # of the latest load; logged once, however often it repeats
        self._versions = self._stat()
        self.value = load()

    def refresh(self) -> bool:
        """Load the files if they changed, or if the last load failed; return whether it did."""
        versions = self._stat()  # before the load, so that a change during it is seen next time
        if versions == self._versions and not self._error:
            return False
        try:
            self.value = self._load()
        except CredentialsInvalid as error:
            if str(error) != self._error:
                from paxos.logging.setup import logger  # clients start sooner without

                logger().error("new certificates cannot be used, the old ones stay", why=str(error))
            self._error = str(error)
            return False
        self._versions, self._error = versions, ""
        return True

    def _stat(self) -> list[tuple[int, int, int] | None]:
        return [_version(path) for path in self._paths]


def _version(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    # Not the modification time: `cp -p` and rsync preserve that.
    return found.st_ino, found.st_size, found.st_ctime_ns
