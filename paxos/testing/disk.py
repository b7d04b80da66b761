"""A simulated disk with fault injection: power loss, crashes, failed fsyncs and a full disk.

The model separates what a process can read from what is durable, and is as unforgiving as a real
disk. Writes can be short. Sectors are written atomically but in any order. An unsynced directory
entry may or may not survive. Pages whose fsync failed are marked clean, so a later fsync succeeds
without writing them. Usage::

    disk.kill()                 # SIGKILL: unsynced bytes stay readable, and stay unsynced
    disk.power_cut(kept)        # power loss: of the unsynced changes, only ``kept`` survive
"""

from __future__ import annotations

import copy
import errno
import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from paxos.storage.base import DirectoryInUse
from paxos.storage.disk import File, FileId, Lock

SECTOR_BYTES = 512


class Crashed(BaseException):
    """The simulated process crashed. Only the test may catch this."""


class Unsynced(NamedTuple):
    """One unsynced change, which a power cut may or may not lose.

    Attributes:
        kind: ``sector`` for a sector of a file, or ``name`` for a change to a directory entry.
        where: The path of the file or directory.
        number: The number of the sector or of the change.
    """

    kind: str
    where: str
    number: int


class _Inode:
    def __init__(self, label: str) -> None:
        self.label = label
        self.cached_data = bytearray()
        self.durable_data = bytearray()
        self.dirty_sectors: set[int] = set()

    def mark_dirty(self, start: int, stop: int) -> None:
        for sector in range(start // SECTOR_BYTES, -(-stop // SECTOR_BYTES)):
            span = slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)
            # A sector rewritten with identical contents cannot be lost.
            if self.cached_data[span] != self.durable_data[span]:
                self.dirty_sectors.add(sector)

    def flush(self, sectors: Collection[int]) -> None:
        """Make the given dirty sectors durable, extending the durable length as needed."""
        if len(self.cached_data) == len(self.durable_data):
            for sector in sectors:
                span = slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)
                self.durable_data[span] = self.cached_data[span]
        elif self.dirty_sectors and self.dirty_sectors.issubset(sectors):
            self.durable_data = bytearray(self.cached_data)
        else:
            self.durable_data = self._merge_sectors(sectors)
        self.dirty_sectors.difference_update(sectors)

    def power_cut(self, kept: Collection[int]) -> None:
        """Apply a power cut, keeping only durable data and the sectors in ``kept``."""
        if kept:
            self.durable_data = self._merge_sectors(kept)
        self.cached_data = bytearray(self.durable_data)
        self.dirty_sectors.clear()

    def _merge_sectors(self, kept: Collection[int]) -> bytearray:
        size = max(len(self.cached_data), len(self.durable_data))
        merged = bytearray(size)
        end = len(self.durable_data)
        for sector in range(-(-size // SECTOR_BYTES)):
            span = slice(sector * SECTOR_BYTES, min((sector + 1) * SECTOR_BYTES, size))
            source = self.cached_data if sector in kept else self.durable_data
            merged[span] = source[span].ljust(span.stop - span.start, b"\0")
            if sector in kept:
                end = max(end, min(span.stop, len(self.cached_data)))
        if len(self.cached_data) < len(self.durable_data) and kept:
            end = len(self.cached_data)
        return merged[:end]


class _DirEntryChange(NamedTuple):
    number: int
    directory: str
    old_name: str | None
    new_name: str | None
    inode: int

    def apply(self, names: dict[str, int]) -> None:
        if self.old_name is not None and names.get(self.old_name) == self.inode:
            del names[self.old_name]
        if self.new_name is not None:
            names[self.new_name] = self.inode


class _DiskState:
    """The contents and pending faults shared by the disk, its files and its locks."""

    def __init__(self, capacity: int | None) -> None:
        self.capacity = capacity
        self.copies_on_write = False
        self.steps = 0
        self.generation = 0  # incremented by each kill, which invalidates open files and locks
        self.crash_at: int | None = None
        self.on_crash: Callable[[], None] | None = None
        self.has_crashed = False
        self.syncs_until_failure: int | None = None
        self.sync_errno = errno.EIO
        self.write_limits: deque[int] = deque()
        self.locks: set[str] = set()
        self.inodes: dict[int, _Inode] = {}
        self.cached_entries: dict[str, dict[str, int]] = {}  # names by directory
        self.durable_entries: dict[str, dict[str, int]] = {}

    def step(self) -> None:
        if self.has_crashed:
            raise Crashed
        if self.steps == self.crash_at:
            self.has_crashed = True
            if self.on_crash is not None:
                self.on_crash()
            raise Crashed
        self.steps += 1

    def should_fail_sync(self) -> bool:
        if self.syncs_until_failure is not None:
            self.syncs_until_failure -= 1
            if self.syncs_until_failure == 0:
                self.syncs_until_failure = None
                return True
        return False

    def allocatable_bytes(self, requested_bytes: int) -> int:
        if self.capacity is None:
            return requested_bytes
        linked_inodes = {
            inode for names in self.cached_entries.values() for inode in names.values()
        }
        used = sum(len(self.inodes[number].cached_data) for number in linked_inodes)
        return min(requested_bytes, max(0, self.capacity - used))

    def write(self, inode: _Inode, data: bytes, offset: int) -> int:
        if self.write_limits:
            limit = self.write_limits.popleft()
            if limit < 0:
                raise OSError(-limit, os.strerror(-limit))
            data = data[:limit]
        if self.copies_on_write:
            # The old blocks are freed only after the new ones are durable.
            data = data[: self.allocatable_bytes(len(data))]
            if not data:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        requested_bytes = offset + len(data) - len(inode.cached_data)
        if requested_bytes > 0:
            data = data[: len(data) - requested_bytes + self.allocatable_bytes(requested_bytes)]
            if not data:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            end = max(len(inode.cached_data), offset + len(data))
            inode.cached_data.extend(bytes(end - len(inode.cached_data)))
        inode.cached_data[offset : offset + len(data)] = data
        inode.mark_dirty(offset, offset + len(data))
        return len(data)

    def sync(self, inode: _Inode, sectors: Collection[int] | None = None) -> None:
        """Make a file durable, or only the given sectors, as ``RWF_DSYNC`` does."""
        if self.should_fail_sync():
            # The pages are marked clean although they never reached the disk.
            inode.dirty_sectors.clear()
            raise OSError(self.sync_errno, os.strerror(self.sync_errno))
        inode.flush(
            set(
                inode.dirty_sectors
                if sectors is None
                else inode.dirty_sectors.intersection(sectors)
            )
        )


class ModelDisk:
    """An in-memory file system with fault injection. Implements ``paxos.storage.disk.Disk``.

    Args:
        capacity: The capacity in bytes, or None for unlimited.

    Attributes:
        process: The process ID that ``holder`` returns for a locked directory.
    """

    sync_method = "a model"

    def __init__(self, capacity: int | None = None) -> None:
        self.process = 4242
        self.random_bytes: Callable[[int], bytes] = os.urandom
        self._state = _DiskState(capacity)
        # Unsynced changes to directory entries.
        self._unsynced_dir_changes: list[_DirEntryChange] = []
        self._change_count = 0

    @property
    def capacity(self) -> int | None:
        """The capacity in bytes, or None. May be changed at any time."""
        return self._state.capacity

    @capacity.setter
    def capacity(self, capacity: int | None) -> None:
        self._state.capacity = capacity

    @property
    def copies_on_write(self) -> bool:
        """Whether the disk is copy-on-write, so that even an overwrite needs free space."""
        return self._state.copies_on_write

    @copies_on_write.setter
    def copies_on_write(self, copies: bool) -> None:
        self._state.copies_on_write = copies

    @property
    def steps(self) -> int:
        """The number of possible crash points passed so far."""
        return self._state.steps

    # --- faults ---------------------------------------------------------------------------------

    def crash_at(self, step: int, on_crash: Callable[[], None] | None = None) -> None:
        """Raise ``Crashed`` when ``steps`` reaches ``step``, and at every step until ``kill``.

        ``on_crash`` is called once before that, so it runs before the caller's ``finally`` blocks.
        """
        self._state.crash_at, self._state.on_crash = step, on_crash

    def fail_sync(self, nth: int = 1, error: int = errno.EIO) -> None:
        """Make the ``nth`` upcoming fsync of a file or directory fail. Later ones succeed."""
        self._state.syncs_until_failure = nth
        self._state.sync_errno = error

    def script_writes(self, taken: Iterable[int]) -> None:
        """Limit the next writes to the given byte counts, one count per write.

        A negative count makes that write fail: ``-errno.EIO``, for example, raises EIO.
        """
        self._state.write_limits = deque(taken)

    def kill(self) -> None:
        """Simulate SIGKILL. Unsynced writes stay readable but do not become durable."""
        self._state.generation += 1
        self._state.locks.clear()
        self._state.crash_at = self._state.on_crash = None
        self._state.has_crashed = False
        self._state.syncs_until_failure = None
        self._state.write_limits.clear()

    def unsynced(self) -> list[Unsynced]:
        """Return every change that a power cut could lose now."""
        sectors = [
            Unsynced("sector", inode.label, sector)
            for inode in self._state.inodes.values()
            for sector in sorted(inode.dirty_sectors)
        ]
        return sectors + [
            Unsynced("name", each.directory, each.number) for each in self._unsynced_dir_changes
        ]

    def power_cut(self, kept: Collection[Unsynced] = ()) -> None:
        """Simulate power loss. Of the unsynced changes, only those in ``kept`` survive."""
        self.kill()
        for inode in self._state.inodes.values():
            inode.power_cut(
                {each for each in inode.dirty_sectors if ("sector", inode.label, each) in kept}
            )
        for change in self._unsynced_dir_changes:
            if ("name", change.directory, change.number) in kept:
                change.apply(self._state.durable_entries[change.directory])
        self._unsynced_dir_changes.clear()
        self._state.cached_entries = copy.deepcopy(self._state.durable_entries)

    def copy(self) -> ModelDisk:
        """Return an independent copy of the disk, with no open files or locks."""
        clone = copy.deepcopy(self)
        clone.kill()
        return clone

    def flip(self, path: Path, offset: int, bit: int = 0) -> None:
        """Flip one bit of a file, durably."""
        inode = self._inode(path)
        self.overwrite(path, offset, bytes([inode.cached_data[offset] ^ 1 << bit]))

    def overwrite(self, path: Path, offset: int, data: bytes) -> None:
        """Durably overwrite part of a file, to simulate corruption."""
        inode = self._inode(path)
        inode.flush(set(inode.dirty_sectors))
        for contents in (inode.durable_data, inode.cached_data):
            contents[offset : offset + len(data)] = data

    # --- the Disk interface ---------------------------------------------------------------------

    def make_directory(self, path: Path) -> None:
        """Create a directory, which is durable immediately."""
        self._state.step()
        self._state.cached_entries.setdefault(str(path), {})
        self._state.durable_entries.setdefault(str(path), {})

    def names(self, directory: Path) -> list[str]:
        """Return a directory's entries, including unsynced ones."""
        return sorted(self._state.cached_entries[str(directory)])

    def read(self, path: Path, offset: int = 0, length: int | None = None) -> bytes:
        """Read a file, including unsynced data."""
        end = None if length is None else offset + length
        return bytes(self._inode(path).cached_data[offset:end])

    def size(self, path: Path) -> int:
        """Return a file's size, including unsynced data."""
        return len(self._inode(path).cached_data)

    def uncache(self, path: Path) -> None:
        """Do nothing. The model does not simulate cache eviction."""

    def create(self, path: Path) -> File:
        """Create a file; its name is not durable until the directory is synced."""
        self._state.step()
        directory, name = str(path.parent), path.name
        if name in self._state.cached_entries[directory]:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        number = len(self._state.inodes)
        self._state.inodes[number] = _Inode(f"{path}#{number}")
        self._record_change(directory, None, name, number)
        return _ModelFile(self._state, self._state.inodes[number])

    def file_id(self, path: Path) -> FileId:
        """Return the number of the file's inode. The model never reuses one."""
        return FileId(self._inode_number(path), 0)

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file atomically."""
        self._state.step()
        self._record_change(str(old.parent), old.name, new.name, self._inode_number(old))

    def remove(self, path: Path) -> None:
        """Remove a directory entry."""
        self._state.step()
        self._record_change(str(path.parent), path.name, None, self._inode_number(path))

    def truncate(self, path: Path, size: int) -> None:
        """Change a file's size. Truncated data may reappear after a power cut."""
        self._state.step()
        inode = self._inode(path)
        old_size = len(inode.cached_data)
        del inode.cached_data[size:]
        inode.cached_data.extend(bytes(size - len(inode.cached_data)))
        inode.mark_dirty(min(size, old_size), max(size, old_size))

    def sync_directory(self, directory: Path) -> None:
        """Make all changes to a directory's entries durable."""
        self._state.step()
        changes = [each for each in self._unsynced_dir_changes if each.directory == str(directory)]
        self._unsynced_dir_changes = [
            each for each in self._unsynced_dir_changes if each.directory != str(directory)
        ]
        if self._state.should_fail_sync():
            error = self._state.sync_errno
            raise OSError(error, os.strerror(error))
        for change in changes:
            change.apply(self._state.durable_entries[change.directory])

    def free_bytes(self, directory: Path) -> int:
        """Return the unused part of ``capacity``, or a very large number if it is None."""
        return self._state.allocatable_bytes(2**62)

    def lock(self, directory: Path) -> Lock:
        """Lock a directory until the lock is released or the process is killed."""
        if str(directory) in self._state.locks:
            raise DirectoryInUse(f"{directory}: process {self.process} is using it")
        self._state.locks.add(str(directory))
        return _ModelLock(self._state, str(directory))

    def holder(self, directory: Path) -> int | None:
        """Return ``process`` if the directory is locked, otherwise None."""
        return self.process if str(directory) in self._state.locks else None

    def _inode_number(self, path: Path) -> int:
        try:
            return self._state.cached_entries[str(path.parent)][path.name]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path)) from None

    def _inode(self, path: Path) -> _Inode:
        return self._state.inodes[self._inode_number(path)]

    def _record_change(self, directory: str, old: str | None, new: str | None, inode: int) -> None:
        self._change_count += 1
        change = _DirEntryChange(self._change_count, directory, old, new, inode)
        self._unsynced_dir_changes.append(change)
        change.apply(self._state.cached_entries[directory])


class _ModelFile:
    def __init__(self, state: _DiskState, inode: _Inode) -> None:
        self._state = state
        self._inode = inode
        self._generation = state.generation

    def write(self, buffers: Sequence[bytes], offset: int) -> int:
        self._step()
        return self._state.write(self._inode, b"".join(buffers), offset)

    def write_durably(self, buffers: Sequence[bytes], offset: int) -> int:
        self._step()
        written = self._state.write(self._inode, b"".join(buffers), offset)
        self._step()
        self._state.sync(
            self._inode, range(offset // SECTOR_BYTES, -(-(offset + written) // SECTOR_BYTES))
        )
        return written

    def sync(self) -> None:
        self._step()
        self._state.sync(self._inode)

    def close(self) -> None:
        pass

    def _step(self) -> None:
        if self._generation != self._state.generation:
            raise Crashed
        self._state.step()


class _ModelLock:
    def __init__(self, state: _DiskState, directory: str) -> None:
        self._state = state
        self._directory = directory
        self._generation = state.generation

    def release(self) -> None:
        if self._generation == self._state.generation:
            self._state.locks.discard(self._directory)
