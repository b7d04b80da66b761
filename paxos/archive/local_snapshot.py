"""The reading of a node's snapshot for an upload, which may outlast the snapshot.

A busy node can replace its snapshots faster than a bucket receives one. Keeping the file open lets
the upload finish without delaying compaction.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from paxos.core.messages import SnapshotName
from paxos.storage.base import Storage
from paxos.storage.disk import RealDisk
from paxos.storage.read_only import read_snapshot_file
from paxos.storage.snapshots import IO_CHUNK_BYTES, snapshot_file_name


class _DiskWithOpenFile(RealDisk):
    def __init__(self, path: Path, descriptor: int) -> None:
        super().__init__()
        self._open_path = path
        self._open_descriptor = descriptor

    def read(self, path: Path, offset: int = 0, length: int | None = None) -> bytes:
        if path != self._open_path or length is None:
            return super().read(path, offset, length)
        return os.pread(self._open_descriptor, length, offset)


def read_local_snapshot(storage: Storage, directory: Path, name: SnapshotName) -> Iterator[bytes]:
    """Yield a snapshot in verified chunks. Blocking."""
    path = directory / snapshot_file_name(name)
    if path.exists():
        with path.open("rb") as file:
            disk = _DiskWithOpenFile(path, file.fileno())
            yield from read_snapshot_file(directory, name, disk=disk)
    else:  # a storage that the application has supplied
        for offset in range(0, name.size, IO_CHUNK_BYTES):
            yield storage.read_snapshot(name, offset, IO_CHUNK_BYTES)
