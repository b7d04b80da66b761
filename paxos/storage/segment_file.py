"""Listing, preallocation and durable writing of segment files.

A segment is filled with zeros, then receives a header and a sequence of batches. Invariants:

- A file gets its final name only after its contents are durable.
- A short write is completed and synced. If that fails, the partially written sector is zeroed.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from paxos.storage.disk import TEMPORARY_SUFFIX, Disk, ReadableDisk
from paxos.storage.recovery import Segment
from paxos.storage.segment_format import BLOCK_BYTES, ID_BYTES, SECTOR_BYTES

_CHUNK_BYTES = 1024 * 1024
_ZERO_CHUNK = bytes(_CHUNK_BYTES)
_ZERO_SECTOR = bytes(SECTOR_BYTES)
_LIST_ATTEMPTS_MAX = 100
_FILE_NAME_PATTERN = re.compile(r"segment-(\d{10})\.log")


def segment_name(number: int) -> str:
    """Return the name of a segment's file."""
    return f"segment-{number:010d}.log"


def find_segments(disk: ReadableDisk, directory: Path) -> list[Segment]:
    """Return all segments of a log, sorted by number, with the first block of each.

    A running node changes a segment's size when it starts the next one. The listing is therefore
    repeated until the set of names is stable.
    """
    names = _segment_names(disk, directory)
    for _ in range(_LIST_ATTEMPTS_MAX):
        segments = [
            Segment(
                name,
                number,
                disk.size(directory / name),
                disk.read(directory / name, 0, BLOCK_BYTES),
                partial(disk.read, directory / name),
            )
            for name, number in names
        ]
        before, names = names, _segment_names(disk, directory)
        if names == before:
            break
    return segments


def _segment_names(disk: ReadableDisk, directory: Path) -> list[tuple[str, int]]:
    matches = [(name, _FILE_NAME_PATTERN.fullmatch(name)) for name in disk.names(directory)]
    return [(name, int(match[1])) for name, match in matches if match is not None]


class SegmentFile:
    """A segment file created by this process. Methods propagate ``OSError``.

    Attributes:
        number: The segment number.
        id: A random ID that every batch in the segment repeats.
        size: The preallocated size in bytes.
        is_published: Whether the file has its final name, which may not be durable yet.
    """

    __slots__ = (
        "_directory",
        "_disk",
        "_file",
        "_temp_path",
        "id",
        "is_published",
        "number",
        "size",
    )

    def __init__(self, disk: Disk, directory: Path, number: int, size: int) -> None:
        """Create a zero-filled file under a temporary name. On failure, delete it."""
        self.number = number
        self.id = disk.random_bytes(ID_BYTES)
        self.size = size
        self._disk = disk
        self._directory = directory
        self._temp_path = directory / f"segment-{number:010d}{TEMPORARY_SUFFIX}"
        self.is_published = False
        try:
            self._file = disk.create(self._temp_path)
        except FileExistsError:  # left over from a failed deletion while the disk was full
            disk.remove(self._temp_path)
            self._file = disk.create(self._temp_path)
        try:
            self._zero_fill()
            self._file.sync()
        except OSError:
            self.discard()
            raise

    def _zero_fill(self) -> None:
        # Write in chunks, so that a concurrent batch sync does not wait for the whole file.
        offset = 0
        while offset < self.size:
            piece = _ZERO_CHUNK[: self.size - offset]
            offset += self._file.write((piece,), offset)

    def publish(self) -> None:
        """Durably rename the file to its final name. Its contents must already be durable."""
        self._disk.rename(self._temp_path, self._directory / segment_name(self.number))
        self.is_published = True
        self._disk.sync_directory(self._directory)

    def put(self, buffers: Sequence[bytes], length: int, offset: int) -> None:
        """Write ``buffers``, ``length`` bytes in all, durably at ``offset``."""
        written = self._file.write_durably(buffers, offset)
        if written != length:
            self._finish_short_write(b"".join(buffers), offset, written)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def discard(self) -> None:
        """Delete a file that has not been published."""
        self._file.close()
        try:
            self._disk.remove(self._temp_path)
        except OSError:
            pass  # harmless: a temporary file is ignored and deleted at startup

    def _finish_short_write(self, data: bytes, offset: int, written: int) -> None:
        try:
            while written < len(data):
                count = self._file.write_durably((data[written:],), offset + written)
                if count == 0:
                    raise OSError(errno.EIO, "the write made no progress")
                written += count
            self._file.sync()
        except OSError:
            self._zero_sector(offset + written)
            raise

    def _zero_sector(self, end: int) -> None:
        """Zero the sector in which a failed write ended."""
        if end % SECTOR_BYTES:
            try:
                self._file.write_durably((_ZERO_SECTOR,), end - end % SECTOR_BYTES)
            except OSError:
                pass  # the caller reports the original write error
