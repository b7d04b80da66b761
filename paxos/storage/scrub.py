"""Scrubbing: verification of every checksum in a data directory, to find corruption early.

A scrub applies the same validation as recovery. It uses bounded memory and can run while the node
is running, at a rate that the caller controls. A write in flight can look like corruption, so a
directory in use is read again before corruption is reported. On Linux, files are evicted from the
page cache first so that reads come from the disk.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.storage.base import Damage, Identity
from paxos.storage.directory import read_identity
from paxos.storage.disk import ReadableDisk, RealDisk
from paxos.storage.read_only import read_directory, snapshot_names
from paxos.storage.segment_format import owner_digest
from paxos.storage.snapshots import SnapshotCorrupt, read_chunks

READ_ATTEMPTS = 3
"""How many times a directory in use is read before corruption is reported."""

ProgressCallback = Callable[[int, int], None]
"""A callback that receives the bytes read so far and the total. It may sleep to limit the rate."""


@dataclass(frozen=True, slots=True)
class ScrubReport:
    """The result of a scrub.

    Attributes:
        identity: The directory's owner.
        storage: ``segments`` or ``sqlite``.
        files: The number of files read.
        bytes_read: The number of bytes read.
        batches: The number of valid batches in the log.
        snapshots: The intact snapshots, oldest first. Each was fully verified.
        corrupt: The corrupt snapshots.
        compacted_through: Records at or below this slot may have been discarded.
        damage: The lost data, including slots and promises, or None.
        torn: One line per incomplete last batch. A torn batch is not corruption.
        in_use_by: The ID of the live process named in the lock file, if any.
    """

    identity: Identity
    storage: str
    files: int
    bytes_read: int
    batches: int
    snapshots: tuple[SnapshotName, ...]
    corrupt: tuple[SnapshotName, ...]
    compacted_through: Slot
    damage: Damage | None
    torn: tuple[str, ...]
    in_use_by: int | None

    @property
    def is_intact(self) -> bool:
        """Whether all durable data is intact."""
        return self.damage is None

    @property
    def findings(self) -> tuple[str, ...]:
        """One line per corrupt location."""
        return () if self.damage is None else self.damage.findings

    def __bool__(self) -> bool:
        """Return ``is_intact``."""
        return self.is_intact


def scrub(
    directory: Path, *, disk: ReadableDisk | None = None, progress: ProgressCallback | None = None
) -> ScrubReport:
    """Read and verify a whole data directory. Its node may be running.

    Args:
        directory: A segment or SQLite data directory.
        disk: The file system. Defaults to the local one.
        progress: Called after each segment and each chunk of a snapshot.

    Raises:
        WrongIdentity: The path is not a data directory.
        DataDamaged: The identity file is corrupt, or the database is unreadable.
        StorageError: The data is in the format of another version.
    """
    disk = RealDisk() if disk is None else disk
    report = _scrub_once(disk, directory, progress)
    for _ in range(READ_ATTEMPTS - 1):
        if report.is_intact or report.in_use_by is None:
            break
        report = _scrub_once(disk, directory, progress)
    return report


def _scrub_once(
    disk: ReadableDisk, directory: Path, progress: ProgressCallback | None
) -> ScrubReport:
    metered_disk = _MeteredDisk(disk, directory, progress)
    identity = read_identity(metered_disk, directory)
    stored = read_directory(directory, disk=metered_disk, keep=False)
    findings: list[str] = []
    intact_snapshots: list[SnapshotName] = []
    corrupt: list[SnapshotName] = []
    for name in snapshot_names(disk, directory):
        try:
            for _ in read_chunks(metered_disk, directory, name, owner_digest(identity)):
                pass
        except SnapshotCorrupt as error:
            findings.append(str(error))
            corrupt.append(name)
        except FileNotFoundError:
            continue  # the node has since replaced this snapshot
        else:
            intact_snapshots.append(name)
    damage = stored.loaded.damage
    reported = () if damage is None else damage.findings
    if new_findings := [finding for finding in findings if finding not in reported]:
        previous = Damage((), False, ()) if damage is None else damage
        damage = Damage(
            previous.unknown, previous.hides_promise, (*previous.findings, *new_findings)
        )
    if stored.storage == "sqlite":
        metered_disk.count(stored.log_bytes)
    return ScrubReport(
        identity=identity,
        storage=stored.storage,
        files=len(metered_disk.files),
        bytes_read=metered_disk.bytes_read,
        batches=stored.batches,
        snapshots=tuple(intact_snapshots),
        corrupt=tuple(corrupt),
        compacted_through=stored.loaded.compacted_through,
        damage=damage,
        torn=stored.torn,
        in_use_by=stored.in_use_by,
    )


class _MeteredDisk:
    """A disk wrapper that bypasses the page cache and reports progress."""

    def __init__(
        self, inner: ReadableDisk, directory: Path, progress: ProgressCallback | None
    ) -> None:
        self._inner = inner
        self._progress = progress
        self._expected_bytes = _total_bytes(inner, directory)
        self.bytes_read = 0
        self.files: set[Path] = set()

    def names(self, directory: Path) -> list[str]:
        """See ``ReadableDisk``."""
        return self._inner.names(directory)

    def size(self, path: Path) -> int:
        """See ``ReadableDisk``."""
        return self._inner.size(path)

    def holder(self, directory: Path) -> int | None:
        """See ``ReadableDisk``."""
        return self._inner.holder(directory)

    def uncache(self, path: Path) -> None:
        """See ``ReadableDisk``."""
        self._inner.uncache(path)

    def read(self, path: Path, offset: int = 0, length: int | None = None) -> bytes:
        """See ``ReadableDisk``."""
        if path not in self.files:
            self._inner.uncache(path)
            self.files.add(path)
        data = self._inner.read(path, offset, length)
        self.count(len(data))
        return data

    def count(self, read: int) -> None:
        """Add to the count of bytes read, and report progress."""
        self.bytes_read += read
        if self._progress is not None:
            self._progress(self.bytes_read, max(self._expected_bytes, self.bytes_read))


def _total_bytes(disk: ReadableDisk, directory: Path) -> int:
    total = 0
    for name in disk.names(directory):
        # A running node may rename or delete a file after it was listed.
        with suppress(FileNotFoundError):
            total += disk.size(directory / name)
    return total
