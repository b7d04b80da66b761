"""Checksummed snapshot files (``snapshot-...``, format 1) in a data directory.

The contents are opaque to this module. A file gets its final name only after all of it is durable,
and every read is verified against a checksum. The layout is::

    header   one 4 KiB block: magic, checksum, format, random ID, through, size, the BLAKE2b of the
             contents, and a digest of the identity that owns the directory
    blocks   64 KiB each, except the last: a checksum over the random ID, the block number and the
             payload, followed by the payload. Any range can be verified independently.

The header is written last. A reader gets ``LookupError`` if the file is deleted concurrently.
"""

from __future__ import annotations

import errno
import hashlib
import re
import struct
import sys
import threading
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn, TypeVar

from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.core.serving.snapshots.compaction import SNAPSHOT_RETENTION_COUNT
from paxos.storage.base import DataDamaged, StorageError, StorageFull
from paxos.storage.disk import TEMPORARY_SUFFIX, Disk, File, ReadableDisk
from paxos.storage.purge import read_marker, write_marker
from paxos.storage.segment_format import (
    BLOCK_BYTES,
    HEADER_FIELDS_OFFSET,
    ID_BYTES,
    UnsupportedFormat,
    encode_header_block,
    verify_header,
)
from paxos.storage.snapshot_cache import SnapshotCaches

_T = TypeVar("_T")

SNAPSHOT_BLOCK_BYTES = 64 * 1024
BLOCK_PAYLOAD_BYTES = SNAPSHOT_BLOCK_BYTES - 4
"""Bytes of snapshot data in one block."""

IO_CHUNK_BYTES = 16 * BLOCK_PAYLOAD_BYTES
"""Bytes written or verified at a time."""

FSYNC_INTERVAL_BYTES = 8 * IO_CHUNK_BYTES
"""Bytes written between fsyncs of a snapshot file.

The value is small so that these fsyncs do not delay writes to the log for long.
"""

DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

_MAGIC = b"MPXN"
_HEADER = struct.Struct(">H16sQQ16s16s")
_FORMAT_VERSION = 1
_CHECKSUM_STRUCT = struct.Struct(">I")
_BLOCK_NUMBER_STRUCT = struct.Struct(">Q")
_FILE_NAME_PATTERN = re.compile(r"snapshot-(\d{19})-(\d{1,19})-([0-9a-f]{32})\.snap")
_ANY_FILE_PATTERN = re.compile(r"snapshot-(\d{19})-")


class SnapshotCorrupt(Exception):
    """A snapshot file is corrupt. The message gives the location."""


class StoredSnapshot(NamedTuple):
    """A snapshot file with a valid header."""

    name: SnapshotName
    id: bytes


def snapshot_file_name(name: SnapshotName) -> str:
    """Return a snapshot's file name, which repeats the slot, size and digest in its header."""
    return f"snapshot-{name.through:019d}-{name.size}-{name.digest.hex()}.snap"


def parse_snapshot_name(file_name: str) -> SnapshotName | None:
    """Parse a snapshot file name. Return None for any other name."""
    match = _FILE_NAME_PATTERN.fullmatch(file_name)
    if match is None:
        return None
    return SnapshotName(int(match[1]), int(match[2]), bytes.fromhex(match[3]))


def snapshot_file_size(size: int) -> int:
    """Return the file size of a snapshot with ``size`` bytes of data."""
    return BLOCK_BYTES + size + _CHECKSUM_STRUCT.size * -(-size // BLOCK_PAYLOAD_BYTES)


def _checksum(id_: bytes, number: int, payload: bytes | memoryview) -> int:
    return zlib.crc32(payload, zlib.crc32(id_ + _BLOCK_NUMBER_STRUCT.pack(number)))


def read_header(disk: ReadableDisk, directory: Path, name: SnapshotName, owner: bytes) -> bytes:
    """Validate a snapshot file's header and length, and return its random ID.

    Raises:
        SnapshotCorrupt: The header or the length is wrong.
        StorageError: The file is in the format of another version.
        FileNotFoundError: The file does not exist.
    """
    file_name = snapshot_file_name(name)
    path = directory / file_name
    head = disk.read(path, 0, BLOCK_BYTES)
    try:
        checksum = verify_header(_MAGIC, (_FORMAT_VERSION,), head)
    except UnsupportedFormat as error:
        raise StorageError(f"{file_name}: {error}") from None
    if checksum is None:
        raise SnapshotCorrupt(f"{file_name}: the snapshot's header is corrupt")
    _, id_, *name_fields, file_owner = _HEADER.unpack_from(head, HEADER_FIELDS_OFFSET)
    if file_owner != owner:
        raise SnapshotCorrupt(f"{file_name}: the snapshot belongs to another directory")
    if SnapshotName(*name_fields) != name:
        raise SnapshotCorrupt(f"{file_name}: the header does not match the file name")
    size, expected = disk.size(path), snapshot_file_size(name.size)
    if size != expected:
        raise SnapshotCorrupt(f"{file_name}: the file has {size} bytes, not {expected}")
    return bytes(id_)


def read_range(
    disk: ReadableDisk, directory: Path, name: SnapshotName, id_: bytes, offset: int, length: int
) -> bytes:
    """Read part of a snapshot, verifying every block that it overlaps.

    Raises:
        SnapshotCorrupt: A block is corrupt.
        FileNotFoundError: The file does not exist.
    """
    end = min(offset + length, name.size)
    if offset < 0 or offset >= end:
        return b""
    first, last = offset // BLOCK_PAYLOAD_BYTES, -(-end // BLOCK_PAYLOAD_BYTES)
    file_name = snapshot_file_name(name)
    stored = disk.read(
        directory / file_name,
        BLOCK_BYTES + first * SNAPSHOT_BLOCK_BYTES,
        (last - first) * SNAPSHOT_BLOCK_BYTES,
    )
    view, parts = memoryview(stored), []
    for number in range(first, last):
        start = number * BLOCK_PAYLOAD_BYTES
        length = min(BLOCK_PAYLOAD_BYTES, name.size - start)
        position = (number - first) * SNAPSHOT_BLOCK_BYTES
        payload = view[position + 4 : position + 4 + length]
        if len(payload) < length or _CHECKSUM_STRUCT.unpack_from(stored, position)[0] != _checksum(
            id_, number, payload
        ):
            raise SnapshotCorrupt(
                f"{file_name}: offset {BLOCK_BYTES + number * SNAPSHOT_BLOCK_BYTES}: bytes"
                f" {start} to"
                f" {start + length} of the snapshot are corrupt"
            )
        parts.append(payload[max(0, offset - start) : end - start])
    return b"".join(parts)


def read_chunks(
    disk: ReadableDisk, directory: Path, name: SnapshotName, owner: bytes
) -> Iterator[bytes]:
    """Yield a snapshot's data in verified chunks, then verify its overall digest.

    Raises:
        SnapshotCorrupt: The snapshot is corrupt.
        StorageError: The file is in the format of another version.
        FileNotFoundError: The file does not exist.
    """
    id_ = read_header(disk, directory, name, owner)
    digest = hashlib.blake2b(digest_size=16)
    for offset in range(0, name.size, IO_CHUNK_BYTES):
        piece = read_range(disk, directory, name, id_, offset, IO_CHUNK_BYTES)
        digest.update(piece)
        yield piece
    if digest.digest() != name.digest:
        raise SnapshotCorrupt(
            f"{snapshot_file_name(name)}: every block is valid, but the overall digest does not"
            " match"
        )


def _verify_blocks(disk: ReadableDisk, directory: Path, name: SnapshotName, id_: bytes) -> None:
    for offset in range(0, name.size, IO_CHUNK_BYTES):
        read_range(disk, directory, name, id_, offset, IO_CHUNK_BYTES)


class SnapshotScan(NamedTuple):
    """The snapshot files of a directory.

    Attributes:
        valid_snapshots: The valid snapshots to keep, oldest first.
        obsolete_files: The names of corrupt or obsolete files.
        findings: One line per corrupt file.
        disk_bytes: The total size of all files.
    """

    valid_snapshots: list[StoredSnapshot]
    obsolete_files: set[str]
    findings: list[str]
    disk_bytes: int


def find_snapshots(
    disk: ReadableDisk, directory: Path, owner: bytes, *, verify: bool = True
) -> SnapshotScan:
    """Find and validate the snapshot files of a directory.

    The latest snapshot is fully verified. An older one is fully verified only if all newer ones are
    corrupt. Files older than the retained snapshots are not read.

    Args:
        disk: The file system.
        directory: The data directory.
        owner: The digest of the identity that owns the directory.
        verify: If False, verify only the headers.

    Raises:
        StorageError: A file is in the format of another version.
    """
    valid_snapshots: list[StoredSnapshot] = []
    obsolete_files: set[str] = set()
    findings: list[str] = []
    size = 0
    files = [(name, each) for each in disk.names(directory) if (name := parse_snapshot_name(each))]
    for name, file_name in sorted(files, reverse=True):
        size += disk.size(directory / file_name)
        if len(valid_snapshots) == SNAPSHOT_RETENTION_COUNT:
            obsolete_files.add(file_name)
            continue
        try:
            id_ = read_header(disk, directory, name, owner)
            if verify and not valid_snapshots:
                _verify_blocks(disk, directory, name, id_)
        except SnapshotCorrupt as error:
            findings.append(str(error))
            obsolete_files.add(file_name)
            continue
        valid_snapshots.insert(0, StoredSnapshot(name, id_))
    return SnapshotScan(valid_snapshots, obsolete_files, findings, size)


class SnapshotFiles:
    """The snapshots of one data directory. All methods are thread-safe.

    Args:
        disk: The file system.
        directory: The data directory.
        owner: The digest of the identity that owns the directory.
        fail: Called on a disk failure with a description of the operation and the error. It must
            raise.
    """

    def __init__(
        self, disk: Disk, directory: Path, owner: bytes, fail: Callable[[str, OSError], NoReturn]
    ) -> None:
        self._disk = disk
        self.random_bytes = disk.random_bytes
        self._directory = directory
        self._owner = owner
        self._fail = fail
        self._lock = threading.Lock()  # guards the fields below
        self._valid_snapshots: list[StoredSnapshot] = []  # oldest first
        self._obsolete_files: set[str] = set()  # names of corrupt or obsolete files
        self._temp_file_count = 0
        self._disk_bytes = 0  # total size, including unfinished files
        self.purged_through: Slot = 0
        self.caches = SnapshotCaches(disk, directory)

    @property
    def names(self) -> tuple[SnapshotName, ...]:
        """The durable snapshots that are not known to be corrupt, oldest first."""
        with self._lock:
            return tuple(each.name for each in self._valid_snapshots)

    @property
    def disk_bytes(self) -> int:
        """The total size of all snapshot files, including unfinished ones and caches."""
        return self._disk_bytes + self.caches.disk_bytes

    def find(self) -> list[str]:
        """Scan the directory at startup. Return one line per corrupt snapshot.

        Raises:
            StorageError: A file is in the format of another version.
        """
        scan = find_snapshots(self._disk, self._directory, self._owner)
        self._valid_snapshots = scan.valid_snapshots
        self._obsolete_files = scan.obsolete_files
        self._disk_bytes = scan.disk_bytes
        self.purged_through = read_marker(self._disk, self._directory)
        self._delete_older_caches()
        self.caches.give_way()
        return scan.findings

    def _delete_older_caches(self) -> None:
        self.caches.follow(self._valid_snapshots[-1].name if self._valid_snapshots else None)

    def claim_space(self, write: Callable[[], _T]) -> _T:
        """Make a snapshot's write that is safe to repeat, and free space for it if necessary."""
        self.caches.give_way()
        while True:
            try:
                return write()
            except OSError as error:  # a quota does not show in the free space
                if error.errno not in DISK_FULL_ERRNOS or not (
                    self.caches.clear() or self.delete_older() or self._empty_corrupt_files()
                ):
                    raise

    def space_for_next(self) -> int:
        """Return how large the next snapshot's file may be, once all but the latest are deleted."""
        latest_bytes = sum(snapshot_file_size(each.size) for each in self.names[-1:])
        return self._free_bytes() + self.disk_bytes - latest_bytes

    def _free_bytes(self) -> int:
        try:
            return self._disk.free_bytes(self._directory)
        except OSError:
            return sys.maxsize  # as with a quota, only a failed write shows that space is short

    def delete_older(self) -> bool:
        """Delete the snapshots before the latest one, and return whether there were any.

        Ordinarily they stay until the next snapshot is durable, which takes the space of three.
        Deleting them early gives up the following, none of which safety depends on:

        - The fallback of ``choose_snapshot``, if the latest snapshot becomes corrupt before the
          next one is durable. The node then keeps its votes and downloads a snapshot, or without a
          peer reports the corruption. That is also the outcome with both snapshots, as soon as the
          log between them is deleted. To make it unlikely, the latest one is verified first.
        - A download of the older snapshot, which starts over with the latest one. An upload to the
          archive keeps its file open, and finishes.
        - The part of the replay check that precedes the latest snapshot. A start does not execute
          those commands again, so new code cannot change their results.

        A start restores the latest snapshot, and the log is never compacted beyond it. So a crash
        may undo any of the deletions, but must not lose that snapshot's name, which a killed
        process may have left unsynced.

        Raises:
            OSError: The disk failed.
        """
        with self._lock:
            if not self._older_files():
                return False
            latest = self._valid_snapshots[-1]
        try:
            read_header(self._disk, self._directory, latest.name, self._owner)
            _verify_blocks(self._disk, self._directory, *latest)
        except SnapshotCorrupt, FileNotFoundError:
            self.mark_corrupt(latest.name)  # no effect if newer snapshots have replaced it
            return False
        with self._lock:
            if self._valid_snapshots[-1:] == [latest]:
                self._disk.sync_directory(self._directory)
                file_names = self._older_files()
                self._valid_snapshots = [latest]
                for file_name in file_names:
                    self._remove(self._directory / file_name)
                    self._obsolete_files.discard(file_name)
        return True  # or another thread has published a snapshot, and deleted the older one

    def _older_files(self) -> list[str]:
        """Return the files before the latest valid snapshot. The caller must hold the lock."""
        names = [snapshot_file_name(each.name) for each in self._valid_snapshots]
        if not names:
            return []
        # The names sort by slot.
        return [*sorted(each for each in self._obsolete_files if each < names[-1]), *names[:-1]]

    def _empty_corrupt_files(self) -> bool:
        """Free the space of the corrupt snapshots that a new one is about to replace.

        The names must stay, because a start falls back to an older snapshot only if it finds a
        corrupt one. Return whether any space was freed.
        """
        with self._lock:
            before = self._disk_bytes
            latest = [snapshot_file_name(each.name) for each in self._valid_snapshots[-1:]]
            for file_name in sorted(self._obsolete_files):
                path = self._directory / file_name
                with suppress(FileNotFoundError):
                    if [file_name] > latest and (size := self._disk.size(path)):
                        self._disk.truncate(path, 0)
                        self._disk_bytes -= size
            return self._disk_bytes < before

    def read(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Read part of a durable snapshot. If it is corrupt, drop it from ``names``.

        Raises:
            LookupError: The snapshot does not exist.
            DataDamaged: The requested bytes are corrupt.
        """
        with self._lock:
            stored = next((each for each in self._valid_snapshots if each.name == name), None)
        if stored is None:
            raise LookupError(f"{self._directory}: there is no snapshot {name}")
        try:
            return read_range(self._disk, self._directory, name, stored.id, offset, length)
        except FileNotFoundError:
            raise LookupError(f"{self._directory}: snapshot {name} has been deleted") from None
        except SnapshotCorrupt as error:
            self.mark_corrupt(name)
            raise DataDamaged(
                f"{self._directory / str(error)}; a new snapshot will replace it"
            ) from None

    def mark_corrupt(self, name: SnapshotName) -> None:
        """Mark a snapshot as corrupt. Its file is deleted when the next snapshot is published."""
        with self._lock:
            if any(each.name == name for each in self._valid_snapshots):
                self._valid_snapshots = [
                    each for each in self._valid_snapshots if each.name != name
                ]
                self._obsolete_files.add(snapshot_file_name(name))

    def purge(self, slot: Slot) -> None:
        """Delete every snapshot file before ``slot``, even a corrupt or unfinished one.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed.
        """
        try:
            with self._lock:
                self._valid_snapshots = [s for s in self._valid_snapshots if s.name.through >= slot]
                self._delete_older_caches()
            for file_name in self._disk.names(self._directory):
                if (match := _ANY_FILE_PATTERN.match(file_name)) and int(match[1]) < slot:
                    with self._lock:
                        self._obsolete_files.discard(file_name)
                        self._remove(self._directory / file_name)
            write_marker(self._disk, self._directory, slot)
        except OSError as error:
            self.raise_storage_error("purging the snapshots", error)
        self.purged_through = slot

    def begin(self, through: Slot) -> SnapshotFile:
        """Start writing a snapshot.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed.
        """
        if through < 1:
            raise ValueError(f"a snapshot's slot must be at least 1, not {through}")
        with self._lock:
            self._temp_file_count += 1
            temp_name = f"snapshot-{through:019d}-{self._temp_file_count}{TEMPORARY_SUFFIX}"
        temp_path = self._directory / temp_name
        try:
            # Without this, each snapshot would briefly fill the disk for all other files.
            if self._free_bytes() < sum(each.size for each in self.names[-1:]):
                self.delete_older()
            file = self.claim_space(partial(self._disk.create, temp_path))
        except OSError as error:
            self.raise_storage_error("starting a snapshot", error)
        return SnapshotFile(self, file, temp_path, through)

    def raise_storage_error(self, operation: str, error: OSError) -> NoReturn:
        """Raise the storage error that corresponds to an ``OSError`` from writing a snapshot."""
        if error.errno in DISK_FULL_ERRNOS:
            self.caches.clear()
            raise StorageFull(
                f"{self._directory}: not enough disk space for a snapshot; free up space on this"
                " disk"
            ) from error
        self._fail(operation, error)

    # --- used by SnapshotFile -------------------------------------------------------------------

    def adjust_disk_bytes(self, delta: int) -> None:
        """Adjust the total size when an unfinished file grows or is deleted."""
        with self._lock:
            self._disk_bytes += delta

    def remove_temp_file(self, temp_path: Path) -> None:
        """Delete an unfinished file. If that fails, it is deleted at the next startup."""
        try:
            self._disk.remove(temp_path)
        except OSError:
            pass  # harmless: a temporary file is ignored

    def header(self, name: SnapshotName, id_: bytes) -> bytes:
        """Return the first block of a file."""
        return encode_header_block(_MAGIC, _HEADER.pack(_FORMAT_VERSION, id_, *name, self._owner))

    def publish(self, temp_path: Path, name: SnapshotName, id_: bytes) -> None:
        """Durably rename a synced file to its final name, then delete obsolete snapshots."""
        path = self._directory / snapshot_file_name(name)
        with self._lock:
            exists = path.name in self._obsolete_files or any(
                each.name == name for each in self._valid_snapshots
            )
            replaced_bytes = self._disk.size(path) if exists else 0
            self._disk.rename(temp_path, path)
            try:
                self._disk.sync_directory(self._directory)
            except OSError:
                # The name may never become durable, but the next start would find the file, and
                # compact the log up to it.
                if not exists:
                    self.remove_temp_file(path)
                raise
            self._disk_bytes -= replaced_bytes
            others = [each for each in self._valid_snapshots if each.name != name]
            index = sum(each.name.through <= name.through for each in others)
            others.insert(index, StoredSnapshot(name, id_))
            self._valid_snapshots = others[-SNAPSHOT_RETENTION_COUNT:]
            self._obsolete_files.discard(path.name)
            self._obsolete_files.update(
                snapshot_file_name(each.name) for each in others[:-SNAPSHOT_RETENTION_COUNT]
            )
            for file_name in sorted(self._obsolete_files):
                self._remove(self._directory / file_name)
            if self._obsolete_files:
                self._disk.sync_directory(self._directory)
            self._obsolete_files.clear()
            self._delete_older_caches()

    def _remove(self, path: Path) -> None:
        try:
            size = self._disk.size(path)
            self._disk.remove(path)
        except FileNotFoundError:
            return
        self._disk_bytes -= size


class SnapshotFile:
    """A snapshot that is being written. Used by one thread at a time."""

    def __init__(self, files: SnapshotFiles, file: File, temp_path: Path, through: Slot) -> None:
        self._files = files
        self._file: File | None = file
        self._temp_path = temp_path
        self._last_slot = through
        self._id = files.random_bytes(ID_BYTES)
        self._digest = hashlib.blake2b(digest_size=16)
        self._size = 0
        self._buffer = bytearray()  # buffered data that is not yet written
        self._blocks_written = 0  # number of blocks written
        self._offset = BLOCK_BYTES  # of the next block
        self._unsynced_bytes = 0

    @property
    def size(self) -> int:
        """Bytes passed to ``write`` so far."""
        return self._size

    @property
    def digest(self) -> bytes:
        """The 16-byte BLAKE2b digest of the data so far."""
        return self._digest.digest()

    def write(self, data: bytes) -> None:
        """Append data to the snapshot.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed.
        """
        file = self._open_file()
        self._digest.update(data)
        self._size += len(data)
        self._buffer += data
        try:
            while len(self._buffer) >= IO_CHUNK_BYTES:
                self._write_blocks(file, IO_CHUNK_BYTES)
                if self._unsynced_bytes >= FSYNC_INTERVAL_BYTES:
                    file.sync()
                    self._unsynced_bytes = 0
        except OSError as error:
            self._files.raise_storage_error("writing a snapshot", error)

    def finish(self) -> SnapshotName:
        """Make the snapshot durable and publish it.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed.
        """
        file = self._open_file()
        name = SnapshotName(self._last_slot, self._size, self.digest)
        try:
            self._write_blocks(file, len(self._buffer))
            self._write_all(file, [self._files.header(name, self._id)], 0)
            self._files.adjust_disk_bytes(BLOCK_BYTES)
            file.sync()
            self._files.publish(self._temp_path, name, self._id)
        except OSError as error:
            self._files.raise_storage_error("finishing a snapshot", error)
        file.close()
        self._file = None
        return name

    def abandon(self) -> None:
        """Delete the unfinished file. Does nothing if it is already finished or abandoned."""
        if self._file is not None:
            self._file.close()
            self._file = None
            self._files.remove_temp_file(self._temp_path)
            self._files.adjust_disk_bytes(BLOCK_BYTES - self._offset)

    def _open_file(self) -> File:
        if self._file is None:
            raise ValueError("this snapshot is finished or abandoned")
        return self._file

    def _write_blocks(self, file: File, length: int) -> None:
        view = memoryview(self._buffer)
        buffers: list[bytes] = []
        for start in range(0, length, BLOCK_PAYLOAD_BYTES):
            payload = bytes(view[start : min(start + BLOCK_PAYLOAD_BYTES, length)])
            buffers += [
                _CHECKSUM_STRUCT.pack(_checksum(self._id, self._blocks_written, payload)),
                payload,
            ]
            self._blocks_written += 1
        view.release()
        del self._buffer[:length]
        if buffers:
            written = self._write_all(file, buffers, self._offset)
            self._offset += written
            self._unsynced_bytes += written
            self._files.adjust_disk_bytes(written)

    def _write_all(self, file: File, buffers: list[bytes], offset: int) -> int:
        length = sum(map(len, buffers))
        written = self._files.claim_space(partial(file.write, buffers, offset))
        if written < length:
            rest = b"".join(buffers)
            while written < length:
                write_rest = partial(file.write, (rest[written:],), offset + written)
                count = self._files.claim_space(write_rest)
                if count == 0:
                    raise OSError(errno.EIO, "the write made no progress")
                written += count
        return length


class SnapshotFilesMixin:
    """The snapshot methods of ``Storage``, for back ends that keep snapshots in ``SnapshotFiles``.

    The back end sets ``_snapshots``, and keeps ``_write_error`` set to the error that writes must
    raise, or to None while the log is writable.
    """

    _snapshots: SnapshotFiles
    _write_error: StorageError | None

    @property
    def snapshots(self) -> tuple[SnapshotName, ...]:
        """The durable snapshots that are not known to be corrupt, oldest first."""
        return self._snapshots.names

    @property
    def snapshot_caches(self) -> SnapshotCaches:
        """See ``HasSnapshotCaches``."""
        return self._snapshots.caches

    def begin_snapshot(self, through: Slot) -> SnapshotFile:
        """Start a snapshot file in the data directory.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed. Fatal.
        """
        self._require_usable()
        return self._snapshots.begin(through)

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Read and verify part of a durable snapshot.

        Raises:
            LookupError: The snapshot does not exist or has been deleted.
            DataDamaged: The requested bytes are corrupt. The snapshot is dropped from
                ``snapshots``.
        """
        return self._snapshots.read(name, offset, length)

    @property
    def purged_through(self) -> Slot:
        """See ``Purgeable``."""
        return self._snapshots.purged_through

    def finish_purge(self, slot: Slot) -> None:
        """See ``Purgeable``."""
        self._require_usable()
        self._snapshots.purge(slot)

    def _require_usable(self) -> None:
        error = self._write_error
        if error is not None:
            raise type(error)(str(error))
