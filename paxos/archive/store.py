"""The interface of the place that holds an archive's files, and its implementation on a disk."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.settings import S3_PREFIX
from paxos.storage.disk import create_private_file, flush_and_fsync, fsync_directory, rename_durably

CHUNK_BYTES = 8 * 1024 * 1024
"""The size of one read, and of one part of a multipart upload."""

FREE_BYTES_MIN = 1024**3
"""The space that an archive leaves free, because a node's log may be on the same disk."""


class Store(Protocol):
    """Files by key. Every method blocks, and raises ``ArchiveUnreachable`` if a request fails."""

    def directories(self) -> list[str]:
        """Return the names of the top-level directories."""

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Yield the key and size of the files in a directory whose keys sort after ``after``."""

    def read(self, key: str) -> Iterator[bytes]:
        """Yield a file in chunks of ``CHUNK_BYTES``. Raise ``FileNotFoundError`` if absent."""

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """Create or replace a file, atomically and durably."""

    def delete(self, key: str) -> None:
        """Delete a file, if it exists."""


def open_store(location: str) -> Store:
    """Return the store at an ``s3://`` URL or a path. This performs no I/O."""
    if not location.startswith(S3_PREFIX):
        return DirectoryStore(Path(location))
    from paxos.archive.s3 import S3Store  # lazy: obstore is optional

    return S3Store(location)


class DirectoryStore:
    """A ``Store`` in a directory. Unlike obstore's, it calls fsync and needs no extra."""

    def __init__(self, root: Path) -> None:
        self._root = root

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
            key = f"{prefix}/{entry.name}"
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
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """See ``Store``."""
        path = self._root / key
        temp_path = path.with_name(f"{path.name}.{secrets.token_hex(4)}.tmp")
        with self._translate_errors():
            for directory in [each for each in reversed(path.parents) if not each.exists()]:
                directory.mkdir(exist_ok=True)
                fsync_directory(directory.parent)
            try:
                with create_private_file(temp_path) as file:
                    for chunk in chunks:
                        if shutil.disk_usage(path.parent).free < FREE_BYTES_MIN:
                            raise OSError("its disk has less than 1 GiB free")
                        file.write(chunk)
                    flush_and_fsync(file)
                rename_durably(temp_path, path)
            finally:
                temp_path.unlink(missing_ok=True)

    def delete(self, key: str) -> None:
        """See ``Store``."""
        with self._translate_errors():
            (self._root / key).unlink(missing_ok=True)
        for directory in Path(key).parents[:-2]:
            try:
                (self._root / directory).rmdir()
            except OSError:
                return  # it still has files
