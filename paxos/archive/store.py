"""The interface of the place that holds an archive's files, and its implementation on a disk."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Protocol

from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.settings import S3_PREFIX
from paxos.storage.disk import (
    fsync_directory,
    unique_temp_name,
    write_atomically,
)
from paxos.support.forks import hold_flock

CHUNK_BYTES = 8 * 1024 * 1024
"""The size of one read, and of one part of a multipart upload."""

FREE_BYTES_MIN = 1024**3
"""The space that an archive leaves free, because a node's log may be on the same disk."""


class Store(Protocol):
    """Files by key. Every method blocks, and raises ``ArchiveUnreachable`` if a request fails."""

    def directories(self) -> list[str]:
        """Return the names of the top-level directories."""

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Yield the key and size of the files whose keys sort after ``after``, in any order.

        ``prefix`` is a directory, or "" for all.
        """

    def read(self, key: str) -> Iterator[bytes]:
        """Yield a file in chunks of ``CHUNK_BYTES``. Raise ``FileNotFoundError`` if absent."""

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """Create or replace a file, atomically and durably."""

    def delete(self, keys: Sequence[str]) -> None:
        """Delete files, if they exist."""

    def read_record(self, key: str) -> tuple[bytes, str] | None:
        """Return a small file and its version, or None if it is absent."""

    def swap_record(self, key: str, data: bytes, version: str | None) -> bool:
        """Write a small file if it has ``version``, or for None, is absent. Return whether it did.

        A store without conditional puts always writes it.
        """


def open_store(location: str, *, is_patient: bool = True) -> Store:
    """Return the store at an ``s3://`` URL or a path. This performs no I/O.

    Args:
        location: The URL or path.
        is_patient: Whether reads outlast an outage of minutes. A caller that reports failures and
            retries by itself passes False.
    """
    if not location.startswith(S3_PREFIX):
        return DirectoryStore(Path(location))
    from paxos.archive.s3 import S3Store  # lazy: obstore is optional

    return S3Store(location, chunk_bytes=CHUNK_BYTES, is_patient=is_patient)


class DirectoryStore:
    """A ``Store`` in a directory. Unlike obstore's, it calls fsync and needs no extra."""

    def __init__(self, root: Path) -> None:
        self._root = root
        # Whether a record was ever read. From then on, a missing root is an error, and is never
        # created again.
        self._has_seen_root = False

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            raise
        except OSError as error:
            raise ArchiveUnreachable(f"{self._root}: {error}") from error

    def _entries(self, prefix: str) -> list[os.DirEntry[str]]:
        try:
            with self._translate_errors(), os.scandir(self._root / prefix) as entries:
                return sorted(entries, key=lambda entry: entry.name)
        except FileNotFoundError:
            return []  # as in a bucket, a directory exists only while it has files

    def directories(self) -> list[str]:
        """See ``Store``."""
        return [entry.name for entry in self._entries("") if entry.is_dir()]

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """See ``Store``."""
        for entry in self._entries(prefix):
            key = f"{prefix}/{entry.name}".removeprefix("/")
            if entry.is_dir(follow_symlinks=False):
                if key >= after[: len(key)]:
                    yield from self.keys(key, after)
            elif key > after:
                try:
                    yield key, entry.stat().st_size
                except FileNotFoundError:
                    continue  # another node has renamed or expired it

    def read(self, key: str) -> Iterator[bytes]:
        """See ``Store``."""
        with self._translate_errors(), (self._root / key).open("rb") as file:
            # Once a large buffer was freed, glibc keeps twice as much free memory for each thread.
            size = min(CHUNK_BYTES, os.fstat(file.fileno()).st_size or CHUNK_BYTES)
            while chunk := file.read(size):
                yield chunk
                del chunk  # only one at a time is in memory

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """See ``Store``."""

        def while_space_is_free() -> Iterator[bytes]:
            for chunk in chunks:
                if shutil.disk_usage(self._root).free < FREE_BYTES_MIN:
                    raise OSError("its disk has less than 1 GiB free")
                yield chunk

        path = self._root / key
        with self._translate_errors():
            self._make_parents(path)
            write_atomically(path, while_space_is_free(), temp_name=unique_temp_name(path))

    def _make_parents(self, path: Path) -> None:
        for directory in [each for each in reversed(path.parents) if not each.exists()]:
            if self._has_seen_root and self._root.is_relative_to(directory):
                # It would be created on the disk below the mount point.
                raise OSError("it has disappeared; is its volume mounted?")
            directory.mkdir(exist_ok=True)
            fsync_directory(directory.parent)

    def delete(self, keys: Sequence[str]) -> None:
        """See ``Store``."""
        with self._translate_errors():
            for key in keys:
                (self._root / key).unlink(missing_ok=True)
        for directory in sorted({d for key in keys for d in Path(key).parents[:-2]}, reverse=True):
            with suppress(OSError):  # it still has files
                (self._root / directory).rmdir()

    def read_record(self, key: str) -> tuple[bytes, str] | None:
        """See ``Store``."""
        try:
            data = b"".join(self.read(key))
        except FileNotFoundError:
            return None
        self._has_seen_root = True
        return data, blake2b(data, digest_size=16).hexdigest()

    def swap_record(self, key: str, data: bytes, version: str | None) -> bool:
        """See ``Store``. It ignores ``FREE_BYTES_MIN``, because expiry needs it to free space."""
        path = self._root / key
        with self._translate_errors():
            self._make_parents(path)
            with hold_flock(path.with_name(f"{path.name}.lock"), os.O_WRONLY | os.O_CREAT):
                if (self.read_record(key) or (b"", None))[1] != version:
                    return False
                write_atomically(path, [data], temp_name=unique_temp_name(path))
        return True
