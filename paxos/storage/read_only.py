"""Lock-free, read-only access to a segment or SQLite data directory.

Validation is delegated to the functions that recovery uses. A running node may delete files during
the read, so the order of reads matters and the read is retried. A write in progress may look like
corruption; callers can check ``in_use_by`` and read again.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from paxos.codec.snapshot import read_stream
from paxos.core.messages import LogEnd, SnapshotName
from paxos.core.snapshot import Snapshot
from paxos.storage.base import SLOT_UNBOUNDED, Damage, Identity, Loaded, StorageError
from paxos.storage.directory import DATABASE_NAME, SQLITE_WAL_NAME, read_identity
from paxos.storage.disk import ReadableDisk, RealDisk
from paxos.storage.end_mark import read_end_mark
from paxos.storage.recovery import LogScan, SegmentScan, scan_log
from paxos.storage.segment_file import find_segments
from paxos.storage.segment_format import owner_digest
from paxos.storage.snapshot_choice import build_load_result, choose_snapshot
from paxos.storage.snapshots import find_snapshots, parse_snapshot_name, read_chunks

READ_ATTEMPTS_MAX = 8
"""Maximum number of read attempts when a running node deletes a file during the read."""


@dataclass(frozen=True, slots=True)
class DirectoryContents:
    """The contents of a data directory.

    Attributes:
        storage: ``segments`` or ``sqlite``.
        identity: The directory's owner.
        loaded: What ``load`` would return at startup.
        segments: The retained segment files, in order. Empty for SQLite.
        batches: The number of valid batches.
        torn: One line per incomplete last batch that recovery would discard.
        oldest_segment: Segments before this one may have been deleted. 0 for SQLite.
        log_bytes: The total size of the log files.
        snapshots: The snapshots not known to be corrupt, oldest first. For all but the latest, only
            the header was verified.
        in_use_by: The ID of the live process named in the lock file, if any.
        lacks: Whether the log is missing a batch that was once durable; see ``DetectsRollback``.
            Call it only for a log without damage.
    """

    storage: str
    identity: Identity
    loaded: Loaded
    segments: tuple[SegmentScan, ...]
    batches: int
    torn: tuple[str, ...]
    oldest_segment: int
    log_bytes: int
    snapshots: tuple[SnapshotName, ...]
    in_use_by: int | None
    lacks: Callable[[LogEnd], bool] = field(compare=False, repr=False)


def read_directory(
    directory: Path, *, disk: ReadableDisk | None = None, keep: bool = True
) -> DirectoryContents:
    """Read a segment or SQLite data directory as startup would, without modifying it.

    Args:
        directory: The data directory. Its node may be stopped, crashed or running.
        disk: The file system. Defaults to the local one.
        keep: Whether to keep the records in memory. If False, only the headers of snapshots are
            verified, which suits a caller that reads the snapshots itself.

    Raises:
        WrongIdentity: The path is not a data directory.
        DataDamaged: The identity file is corrupt, or the database is unreadable.
        StorageError: The data is in the format of another version.
    """
    disk = RealDisk() if disk is None else disk
    identity = read_identity(disk, directory)
    read = _read_sqlite if DATABASE_NAME in disk.names(directory) else _read_segments
    return _retry_on_deletion(lambda: read(disk, directory, identity, keep))


def read_snapshot_file(
    directory: Path, name: SnapshotName, *, disk: ReadableDisk | None = None
) -> Iterator[bytes]:
    """Yield the contents of a snapshot in a data directory, verifying all of it.

    Raises:
        SnapshotSpoilt: The snapshot is corrupt.
        DataDamaged: The identity file, which is needed to verify a snapshot, is corrupt.
        LookupError: The snapshot does not exist.
    """
    disk = RealDisk() if disk is None else disk
    owner = owner_digest(read_identity(disk, directory))
    try:
        yield from read_chunks(disk, directory, name, owner)
    except FileNotFoundError:
        raise LookupError(f"{directory}: there is no snapshot {name}") from None


def open_snapshot(
    directory: Path, name: SnapshotName, *, disk: ReadableDisk | None = None
) -> Snapshot:
    """Open a snapshot in a data directory. Its parts are read and verified on demand.

    Raises:
        SnapshotInvalid: The snapshot is in an unknown format.
        StorageError: The snapshot is corrupt, or no longer exists.
    """

    def pieces() -> Iterator[bytes]:
        try:
            yield from read_snapshot_file(directory, name, disk=disk)
        except LookupError as error:
            raise StorageError(str(error)) from None

    return read_stream(pieces)


def snapshot_names(disk: ReadableDisk, directory: Path) -> list[SnapshotName]:
    """Return the names of all snapshots in a directory, oldest first, including corrupt ones."""
    names = map(parse_snapshot_name, disk.names(directory))
    return sorted(name for name in names if name is not None)


def _retry_on_deletion[T](read: Callable[[], T]) -> T:
    for _ in range(READ_ATTEMPTS_MAX - 1):
        try:
            return read()
        except FileNotFoundError:
            continue  # a running node compacted the file away; the next read will reflect that
    return read()


def _read_segments(
    disk: ReadableDisk, directory: Path, identity: Identity, keep: bool
) -> DirectoryContents:
    # Read the snapshots before the log. If the node compacts in between, the worst case is that
    # these snapshots are too old for the log.
    owner = owner_digest(identity)
    snapshot_scan = find_snapshots(disk, directory, owner, verify=keep)
    snapshots = tuple(each.name for each in snapshot_scan.valid_snapshots)
    snapshot_errors = snapshot_scan.findings
    end_mark = read_end_mark(disk, directory, owner)
    segments = find_segments(disk, directory)
    scan = scan_log(segments, identity, end_mark, keep=keep)
    result = _load_from_scan(scan, snapshots, snapshot_errors, directory)
    history, last = scan.history, 0 if scan.last is None else scan.last.header.sequence
    return DirectoryContents(
        storage="segments",
        identity=identity,
        loaded=result,
        segments=tuple(scan.segments),
        batches=scan.batches,
        torn=tuple(scan.torn),
        oldest_segment=scan.oldest_segment,
        log_bytes=sum(segment.size for segment in segments),
        snapshots=snapshots,
        in_use_by=disk.holder(directory),
        lacks=lambda end: end.batch > last or history.lacks(end),
    )


def _load_from_scan(
    scan: LogScan, snapshots: tuple[SnapshotName, ...], snapshot_errors: list[str], directory: Path
) -> Loaded:
    if not scan.batches:
        findings = tuple(scan.findings) or (f"{directory}: there are no segments",)
        return Loaded((), Damage(((1, SLOT_UNBOUNDED),), True, (*findings, *snapshot_errors)))
    records = scan.contents.records
    snapshot, compacted_through = choose_snapshot(
        records, snapshots, snapshot_errors, scan.compacted_through, scan.deleted_through
    )
    return build_load_result(
        records,
        snapshot,
        compacted_through,
        (*scan.findings, *snapshot_errors),
        scan.contents.unknown_ranges,
        scan.is_tail_corrupt,
    )


def _read_sqlite(
    disk: ReadableDisk, directory: Path, identity: Identity, keep: bool
) -> DirectoryContents:
    from paxos.storage.sqlite import SqliteStorage

    # SQLite modifies its files even when only reading, so work on copies.
    with tempfile.TemporaryDirectory() as copies:
        size = 0
        # If the node exits and deletes a file before it is copied, the caller retries.
        names = [name for name in (DATABASE_NAME, SQLITE_WAL_NAME) if (directory / name).exists()]
        for name in names:
            shutil.copyfile(directory / name, Path(copies) / name)
            size += (Path(copies) / name).stat().st_size
        log = SqliteStorage(Path(copies), identity, None, snapshots=directory)
        try:
            result = log.load()
            batches, snapshots = log.batches, log.snapshots
        except StorageError as error:
            # Report the original path instead of the temporary copy.
            raise type(error)(str(error).replace(copies, str(directory))) from None
        finally:
            log.close()
    if not keep:
        result = Loaded((), result.damage, result.snapshot, result.compacted_through)
    return DirectoryContents(
        storage="sqlite",
        identity=identity,
        loaded=result,
        segments=(),
        batches=batches,
        torn=(),
        oldest_segment=0,
        log_bytes=size,
        snapshots=snapshots,
        in_use_by=disk.holder(directory),
        lacks=log.lacks,
    )
