"""The end mark: a small file that says how far the log reached, and where it was written.

The log alone cannot show that its end is missing. Zeroed sectors look like a write that a crash
interrupted, and an older copy looks like the log at an earlier time. The mark has three fields:

- **The number of the last durable batch.** It is overwritten after each batch has become durable.
  It is thus a lower bound however stale it is, and needs no fsync. A log that ends before it has
  lost a batch that was not torn.
- **The mark's own file ID,** which no file copy keeps. Every start and every clean stop writes a
  new file. So even a tool that skips unchanged files, or overwrites them in place, leaves a mark
  whose ID is not its own.
- **The path of the log's directory,** at which a copy may find its original.

The functions of this module propagate ``OSError``. The file is one sector, so an update is atomic.
Integers are big-endian::

    batch, batch XOR the start of the owner's digest, inode number, inode generation,
    path padded with zeros (empty if it does not fit), CRC-32

The CRC covers the owner's digest, the file ID and the path. A log has no mark before its first
start, and a stored log may lack one. Its segment headers say whether it must have one.
"""

from __future__ import annotations

import os
import struct
import zlib
from pathlib import Path
from typing import NamedTuple

from paxos.storage.base import Identity
from paxos.storage.disk import (
    TEMPORARY_SUFFIX,
    Disk,
    File,
    FileId,
    ReadableDisk,
    RealDisk,
    flush_and_fsync,
)
from paxos.storage.segment_format import SECTOR_BYTES, owner_digest

END_MARK_NAME = "log-end"

_ANY_FILE = FileId(0, 0)
"""The ID in the mark of a log that may be moved freely, because it has never voted."""

_NO_FILE = FileId(0, 1)
"""The ID in the mark of a log whose copy has taken its place. No file has inode number 0."""

_PAIR = struct.Struct(">QQ")
_CHECKSUM_BYTES = 4
_PATH_BYTES = SECTOR_BYTES - 2 * _PAIR.size - _CHECKSUM_BYTES


class EndMark(NamedTuple):
    """The contents of a mark. ``batch`` is 0 if nothing is known."""

    batch: int = 0
    file_id: FileId = _ANY_FILE
    path: bytes = b""
    is_corrupt: bool = False
    is_missing: bool = False


def read_end_mark(disk: ReadableDisk, directory: Path, owner: bytes) -> EndMark:
    """Read a log's mark. Do so before reading the segments, which a running node extends."""
    try:
        data = disk.read(directory / END_MARK_NAME)
    except FileNotFoundError, NotADirectoryError:
        return EndMark(is_missing=True)
    if len(data) == SECTOR_BYTES:
        file_id = FileId(*_PAIR.unpack_from(data, _PAIR.size))
        path = data[2 * _PAIR.size : -_CHECKSUM_BYTES].rstrip(b"\0")
        mark = EndMark(_PAIR.unpack_from(data)[0], file_id, path)
        if data == _encode(mark, owner):
            return mark
    return EndMark(is_corrupt=True)


class EndMarkWriter:
    """A new mark that replaces the log's previous one.

    The file's name is durable after the next ``sync_directory``. Until then, a power failure may
    bring back the previous mark, which is still a lower bound.
    """

    __slots__ = ("_file", "_key")

    def __init__(self, disk: Disk, directory: Path, owner: bytes, batch: int) -> None:
        self._key = _key(owner)
        temp_path = directory / f"{END_MARK_NAME}{TEMPORARY_SUFFIX}"
        if temp_path.name in disk.names(directory):  # an earlier attempt found the disk full
            disk.remove(temp_path)
        self._file = disk.create(temp_path)
        try:
            mark = EndMark(batch, disk.file_id(temp_path), os.fsencode(directory.absolute()))
            _write_from(self._file, _encode(mark, owner), 0)
            self._file.sync()
            disk.rename(temp_path, directory / END_MARK_NAME)
        except OSError:
            self._file.close()
            raise

    def advance(self, batch: int) -> None:
        """Record that a batch is durable."""
        data = _PAIR.pack(batch, batch ^ self._key)
        if (written := self._file.write((data,), 0)) < _PAIR.size:
            _write_from(self._file, data, written)

    def close(self) -> None:
        """Close the file without syncing it."""
        self._file.close()


def is_file_copy(directory: Path, identity: Identity) -> bool:
    """Whether a log consists of other files than those that its node last wrote."""
    recorded = _read(directory, identity).file_id
    if recorded == _ANY_FILE:
        return False
    actual = RealDisk().file_id(directory / END_MARK_NAME)
    # A kernel or a mount may begin or cease to report generations.
    generations = {recorded.generation, actual.generation} - {0}
    return recorded.inode != actual.inode or len(generations) > 1


def find_original(directory: Path, identity: Identity) -> Path | None:
    """Return the directory that a copy was made of, if it is still here and could vote."""
    path = _read(directory, identity).path
    original = Path(os.fsdecode(path))
    if path and _read(original, identity).file_id != _ANY_FILE:
        return None if is_file_copy(original, identity) else original
    return None


def is_current_copy(directory: Path, original: Path, identity: Identity) -> bool:
    """Whether the original has neither started nor written since the copy was made."""
    return _read(directory, identity) == _read(original, identity)


def retire_original(directory: Path, identity: Identity) -> None:
    """Make a log count as a copy, because another one is about to vote in its place."""
    _replace_file_id(directory, identity, _NO_FILE)


def accept_file_copy(directory: Path, identity: Identity) -> None:
    """Make a copy count as the original. Further copies of it are detected again."""
    _replace_file_id(directory, identity, RealDisk().file_id(directory / END_MARK_NAME))


def forbid_other_locations(directory: Path, identity: Identity) -> None:
    """Mark a log that was created on its node's disk, so that even an unopened copy is detected."""
    disk = RealDisk()
    EndMarkWriter(disk, directory, owner_digest(identity), 0).close()
    disk.sync_directory(directory)


def allow_any_location(directory: Path, identity: Identity) -> None:
    """Let a closed log that has never voted be copied to its node's host."""
    if (directory / END_MARK_NAME).exists():
        _replace_file_id(directory, identity, _ANY_FILE)


def _read(directory: Path, identity: Identity) -> EndMark:
    return read_end_mark(RealDisk(), directory, owner_digest(identity))


def _replace_file_id(directory: Path, identity: Identity, file_id: FileId) -> None:
    mark = _read(directory, identity)._replace(file_id=file_id)
    # In place, because the node may run as another user than this process.
    with (directory / END_MARK_NAME).open("r+b") as file:
        file.write(_encode(mark, owner_digest(identity)))
        flush_and_fsync(file)


def _key(owner: bytes) -> int:
    return int.from_bytes(owner[:8])


def _encode(mark: EndMark, owner: bytes) -> bytes:
    path = mark.path if len(mark.path) <= _PATH_BYTES else b""
    location = _PAIR.pack(*mark.file_id) + path.ljust(_PATH_BYTES, b"\0")
    checksum = zlib.crc32(owner + location).to_bytes(_CHECKSUM_BYTES)
    return _PAIR.pack(mark.batch, mark.batch ^ _key(owner)) + location + checksum


def _write_from(file: File, data: bytes, offset: int) -> None:
    while offset < len(data):
        offset += file.write((data[offset:],), offset)
