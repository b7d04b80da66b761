"""Hot reload of a value from files, with retries.

A load can fail temporarily: a renewed certificate may become valid in a few seconds, or its
permissions may be fixed. A change is therefore considered handled only once it has loaded. Until
then, the previous value stays in use and each ``refresh`` retries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

from paxos.security.errors import CredentialsInvalid


class ReloadableValue[T]:
    """The latest value that was successfully loaded from a set of files.

    Args:
        paths: The files. None entries are ignored.
        load: Reads the files. Raises ``CredentialsInvalid`` if they are invalid.

    Raises:
        CredentialsInvalid: The first load failed.
    """

    def __init__(self, paths: Iterable[Path | None], load: Callable[[], T]) -> None:
        self._paths = [path for path in paths if path is not None]
        self._load = load
        self._error = ""  # from the last load; kept so that a repeated error is logged once
        self._fingerprints = self._read_fingerprints()
        self.value = load()

    def refresh(self) -> bool:
        """Reload if the files changed or the last load failed. Return True if it reloaded."""
        # Before the load, so that a change during it is seen next time.
        versions = self._read_fingerprints()
        if versions == self._fingerprints and not self._error:
            return False
        try:
            self.value = self._load()
        except CredentialsInvalid as error:
            if str(error) != self._error:
                from paxos.logging.setup import logger  # lazy, for faster client startup

                logger().error(
                    "new certificates cannot be used, the old ones stay",
                    code="certificate_reload_failed",
                    why=str(error),
                )
            self._error = str(error)
            return False
        self._fingerprints, self._error = versions, ""
        return True

    def _read_fingerprints(self) -> list[tuple[int, int, int] | None]:
        return [_file_fingerprint(path) for path in self._paths]


def _file_fingerprint(path: Path) -> tuple[int, int, int] | None:
    try:
        stat = path.stat()
    except OSError:
        return None
    # Use the change time, because `cp -p` and rsync preserve the modification time.
    return stat.st_ino, stat.st_size, stat.st_ctime_ns
