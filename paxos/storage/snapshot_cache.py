"""Disposable files beside the latest snapshot, with data that a restore would otherwise compute.

A state machine has at most one file, whose contents are opaque to this module. It is a sequence of
chunks, each after its length and a checksum. A checksum also covers all earlier chunks, the
snapshot's name, the machine's name and the release. So a chunk is returned only in the place for
which it was written, and a file needs neither a header nor an atomic rename.

The log and the snapshots need the disk more, so the files are deleted when space gets short.

Only the latest snapshot keeps its cache, which counts toward the disk use in ``paxos status``. The
node deletes it when less than 256 MiB are free, and when a write of the log or of a snapshot finds
the disk full. It is never sent to a peer or an archive. It holds indexed values, so a purge deletes
it with its snapshot.
"""

from __future__ import annotations

import hashlib
import platform
import struct
import threading
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Protocol, runtime_checkable

from paxos.core.messages import SnapshotName
from paxos.storage.disk import Disk, File, ReadableDisk
from paxos.support.release import version

FREE_BYTES_MIN = 256 * 1024 * 1024
"""Caches exist only while this much is free. It is well above what a log needs to go on."""

_FSYNC_INTERVAL_BYTES = 8 * 1024 * 1024  # more unsynced data would delay an fsync of the log
_SUFFIX = ".cache"
_CHUNK_HEADER = struct.Struct(">II")


class CacheUnusable(Exception):
    """A cache cannot be read or written. Nothing is lost but time."""


class SnapshotCaches:
    """The cache files of one data directory. All methods are blocking and thread-safe.

    Attributes:
        disk_bytes: The total size of the files, including an unfinished one.
    """

    def __init__(self, disk: Disk, directory: Path) -> None:
        self._disk = disk
        self._directory = directory
        self._lock = threading.RLock()  # guards the files and the fields below
        self._snapshot: SnapshotName | None = None  # the latest durable one
        self._writing: SnapshotName | None = None  # that of the last write, until it is superseded
        self._sizes: dict[str, int] = {}  # by file name
        self._unfinished: File | None = None
        self.disk_bytes = 0

    def follow(self, latest: SnapshotName | None) -> None:
        """Set the latest snapshot, and delete the caches of all others."""
        with self._lock:
            if latest != self._writing:
                self._writing = None
                self._close()
            self._snapshot = latest
            self._sizes = find_caches(self._disk, self._directory)
            self.disk_bytes = sum(self._sizes.values())
            for file_name in list(self._sizes):
                if latest is None or not file_name.startswith(_name_prefix(latest)):
                    with suppress(OSError):  # it is never read, and a purge reports the error
                        self._remove(file_name)

    def clear(self) -> bool:
        """Delete all caches, even one that is being written. Return whether that freed space."""
        with self._lock:
            self._close()
            before = self.disk_bytes
            for file_name in list(self._sizes):
                with suppress(OSError):  # the caller then finds the disk as full as before
                    self._remove(file_name)
            return self.disk_bytes < before

    def give_way(self) -> None:
        """Delete all caches if the disk has little space left, or does not say how much."""
        with suppress(OSError):
            if not self._sizes or self._disk.free_bytes(self._directory) >= FREE_BYTES_MIN:
                return
        self.clear()

    def read(self, snapshot: SnapshotName, machine: str) -> Iterator[bytes]:
        """Yield the verified chunks of a cache, if it exists. They may be only the first ones.

        Raises:
            CacheUnusable: The next chunk is corrupt, or was written for something else.
        """
        path = self._directory / _file_name(snapshot, machine)
        offset, checksum = 0, _first_checksum(snapshot, machine)
        problem = "it is incomplete, corrupt or from another release"
        try:
            size = self._disk.size(path)
            while offset < size:
                length, expected = _CHUNK_HEADER.unpack(
                    self._disk.read(path, offset, _CHUNK_HEADER.size)
                )
                offset += _CHUNK_HEADER.size
                chunk = self._disk.read(path, offset, min(length, size - offset))
                checksum = zlib.crc32(chunk, checksum)
                if checksum != expected or len(chunk) != length:
                    raise CacheUnusable(f"{path}: {problem}")
                offset += length
                yield chunk
        except FileNotFoundError:
            return
        except struct.error:
            raise CacheUnusable(f"{path}: {problem}") from None
        except OSError as error:
            raise CacheUnusable(f"{path}: cannot be read: {error.strerror or error}") from error

    def write(
        self, snapshot: SnapshotName, machine: str, chunks: Iterable[bytes], is_next: bool = False
    ) -> None:
        """Replace a cache, unless a later snapshot exists. Only one thread may write at a time.

        With ``is_next``, the snapshot is about to be published. If it never is, the next ``follow``
        deletes its cache.

        Raises:
            CacheUnusable: The disk has too little space, or has failed.
        """
        file_name = _file_name(snapshot, machine)
        path = self._directory / file_name
        try:
            with self._lock:
                if snapshot != self._snapshot and not is_next:
                    return
                self._writing = snapshot
                self._remove(file_name)
                file = self._unfinished = self._disk.create(path)
                self._sizes[file_name] = 0
            checksum = _first_checksum(snapshot, machine)
            for chunk in chunks:
                checksum = zlib.crc32(chunk, checksum)
                with self._lock:
                    if snapshot != self._writing:
                        return
                    self.give_way()
                    header = _CHUNK_HEADER.pack(len(chunk), checksum)
                    if self._unfinished is not file or not self._append(
                        file, file_name, header, chunk
                    ):
                        self.clear()
                        raise CacheUnusable(f"{path}: the disk has too little free space")
        except OSError as error:
            self.clear()
            raise CacheUnusable(f"{path}: cannot be written: {error.strerror or error}") from error
        finally:
            with self._lock:
                self._close()

    def _append(self, file: File, file_name: str, *buffers: bytes) -> bool:
        """Return False after a short write, which means that the disk is full."""
        offset = self._sizes[file_name]
        written = file.write(buffers, offset)
        self._sizes[file_name] += written
        self.disk_bytes += written
        if offset // _FSYNC_INTERVAL_BYTES != (offset + written) // _FSYNC_INTERVAL_BYTES:
            file.sync()
        return written == sum(map(len, buffers))

    def _close(self) -> None:
        file, self._unfinished = self._unfinished, None
        if file is not None:
            file.close()

    def _remove(self, file_name: str) -> None:
        with suppress(FileNotFoundError):
            self._disk.remove(self._directory / file_name)
        self.disk_bytes -= self._sizes.pop(file_name, 0)


@runtime_checkable
class HasSnapshotCaches(Protocol):
    """A storage that can keep caches."""

    @property
    def snapshot_caches(self) -> SnapshotCaches:
        """The caches of its latest snapshot."""


def find_caches(disk: ReadableDisk, directory: Path) -> dict[str, int]:
    """Return the size of each cache file in a directory, by its name."""
    sizes = {}
    for name in disk.names(directory):
        if name.startswith("snapshot-") and name.endswith(_SUFFIX):
            with suppress(OSError):  # a running node may have just deleted it
                sizes[name] = disk.size(directory / name)
    return sizes


def _name_prefix(snapshot: SnapshotName) -> str:
    # Stored caches have this prefix, so it is part of the format.
    return f"snapshot-{snapshot.through:019d}-{snapshot.size}-{snapshot.digest.hex()}."


def _file_name(snapshot: SnapshotName, machine: str) -> str:
    digest = hashlib.blake2b(machine.encode(), digest_size=8)
    return _name_prefix(snapshot) + digest.hexdigest() + _SUFFIX


def _first_checksum(snapshot: SnapshotName, machine: str) -> int:
    # Python's own texts can be in a sort key, and that of an IPv6 address has changed before.
    releases = f"{version()} {platform.python_version()}"
    return zlib.crc32(f"format 1 {releases} {_file_name(snapshot, machine)}".encode())
