"""A log stored in an SQLite database, in WAL mode with ``synchronous=FULL``.

The ``batches`` table has one row per batch, with a checksum chained from the previous row. After a
compaction, the one-row ``removed`` table summarizes the deleted batches. Snapshots are separate
files, as with the segment log.

This back end meets the same durability contract as the segment log, at about twice the cost per
sync. It serves as an independent implementation to test the segment log against, and as an option
for users who prefer a mature database.

Limitation: SQLite treats corruption in its write-ahead log as an unfinished transaction, and
silently drops it and everything after it. Until a checkpoint moves a batch into the database, the
batch is therefore safe from crashes and power loss, but not from bit rot. Checkpoints run at
startup, at close, and every few thousand pages.

From feature level ``FEATURE_ROLLBACK_DETECTION`` on, a missing write-ahead log (deleted, or omitted
from a copy) is detected. The database's format number is ``FORMAT_RUNNING`` from startup until a
clean shutdown, and ``FORMAT_CLOSED`` afterwards.
"""

from __future__ import annotations

import shutil
import sqlite3
import struct
import sys
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple, NoReturn

from paxos.codec import ProtocolError
from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.core.config import FEATURE_BASELINE, FEATURE_ROLLBACK_DETECTION
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, PeerLogRecord, Record
from paxos.core.ids import Slot, Voter
from paxos.core.messages import LogEnd
from paxos.storage.base import (
    SLOT_UNBOUNDED,
    DataDamaged,
    Identity,
    Loaded,
    StorageError,
    StorageFailed,
    StorageFull,
)
from paxos.storage.batch_body import HighWaterMarks, describe_unreadable, frame_record, read_records
from paxos.storage.directory import (
    DATABASE_NAME,
    SQLITE_WAL_NAME,
    create_directory,
    lock_directory,
    write_identity,
)
from paxos.storage.disk import TEMPORARY_SUFFIX, Disk, Lock, RealDisk
from paxos.storage.segment_format import owner_digest
from paxos.storage.snapshot_choice import build_load_result, choose_snapshot
from paxos.storage.snapshots import SnapshotFiles, SnapshotFilesMixin

__all__ = ["DATABASE_NAME", "SPARE_BYTES", "SqliteStorage", "create", "open_sqlite"]

FORMAT = 1
"""The initial format, stored in ``user_version``. Used until the log needs a newer feature."""

FORMAT_COMPACTED = 2
"""Adds the ``removed`` table and records that contain membership changes."""

FORMAT_CLOSED = 4
"""The format of a database that was shut down cleanly, so no write-ahead log file is expected.

The tables are the same as in ``FORMAT_COMPACTED``. The number 3 is skipped, because tests use it as
an example of an unsupported format.
"""

FORMAT_RUNNING = 5
"""The format of a database that is in use or was not shut down cleanly.

The tables are the same as in ``FORMAT_CLOSED``, but SQLite's write-ahead log file must exist.
"""

DELETES_PER_SYNC_MAX = 256
"""Maximum number of batches deleted per sync, to keep each sync short."""

SPARE_BYTES = 64 * 1024 * 1024
"""The disk is treated as full when less than this is free.

SQLite cannot preallocate space, and needs some for checkpoints.
"""

_FORMATS = (FORMAT, FORMAT_COMPACTED, FORMAT_CLOSED, FORMAT_RUNNING)
_APPLICATION_ID = 0x4D50584C
_CHECKPOINT_PAGES = 4000
_LOCATION_ID_BYTES = 4
_CHECKSUM_PREFIX_STRUCT = struct.Struct(">QI")
_COMPACTION_SUMMARY_STRUCT = struct.Struct(">QIQQQQQQ")


class _BatchRow(NamedTuple):
    """The metadata of a stored batch, or of the last deleted batch.

    ``highest`` is the highest slot in this batch or any earlier one.
    """

    sequence: int
    checksum: int
    promised: Ballot
    issued: Ballot
    highest: Slot


def create(directory: Path, identity: Identity, *, feature: int = FEATURE_BASELINE) -> None:
    """Create a node's data directory by writing batch 1 and then the identity file.

    Call this only once in a node's lifetime.

    Args:
        directory: Created if it does not exist. Otherwise it must be empty.
        identity: The permanent owner.
        feature: The feature level that every member of the cluster supports.

    Raises:
        StorageError: The directory is not empty or could not be created.
    """
    disk = RealDisk()
    lock = create_directory(disk, directory)
    log = SqliteStorage(directory, identity, lock)
    try:
        (directory / DATABASE_NAME).touch(0o600)  # SQLite gives its other files the same mode
        log.begin(feature)
        disk.sync_directory(directory)
        write_identity(disk, directory, identity)
    except (OSError, sqlite3.Error) as error:
        raise StorageError(f"{directory}: cannot be created: {error}") from error
    finally:
        log.close()


def open_sqlite(
    directory: Path,
    expected: Identity | None = None,
    *,
    free_bytes: Callable[[Path], int] | None = None,
    disk: Disk | None = None,
) -> SqliteStorage:
    """Open a node's log and lock its directory. Call ``load`` next.

    Args:
        directory: A directory initialized by this module's ``create``.
        expected: The required identity, or None to accept any.
        free_bytes: Returns the free space on a directory's file system.
        disk: The file system for snapshots. Defaults to the local one.

    Raises:
        WrongIdentity: The directory has no identity, or not the expected one.
        DirectoryInUse: Another process has locked the directory.
        DataDamaged: The identity file is corrupt, or the database is missing.
    """
    lock, identity = lock_directory(RealDisk(), directory, expected)
    if not (directory / DATABASE_NAME).exists():
        lock.release()
        raise DataDamaged(
            f"{directory}: has an identity file but no {DATABASE_NAME}; if the node uses segment"
            " files, set `storage` to segments in the cluster file, otherwise replace the node"
        )
    return SqliteStorage(directory, identity, lock, free_bytes=free_bytes, disk=disk)


def _free_bytes(directory: Path) -> int:
    return shutil.disk_usage(directory).free


def _is_disk_full_error(error: Exception) -> bool:
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _min_format_version(record: Record) -> int:
    """Return the lowest format that can store a record."""
    if isinstance(record, PeerLogRecord):
        return FORMAT_CLOSED
    if isinstance(record, AcceptedRecord | DecidedRecord) and record.value.change:
        return FORMAT_COMPACTED
    return FORMAT


class SqliteStorage(SnapshotFilesMixin):
    """One node's log in SQLite. Use ``open_sqlite`` to get an instance.

    The ``snapshots`` argument is the snapshot directory, if it is not the database's directory.

    Attributes:
        identity: The log's owner.
    """

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        lock: Lock | None,
        *,
        free_bytes: Callable[[Path], int] | None = None,
        snapshots: Path | None = None,
        disk: Disk | None = None,
    ) -> None:
        self.identity = identity
        self._directory = directory
        self._path = directory / DATABASE_NAME
        self._wal_path = directory / SQLITE_WAL_NAME
        self._wal_backup_path = directory / f"{SQLITE_WAL_NAME}-kept"
        self._lock = lock
        self._free_bytes = _free_bytes if free_bytes is None else free_bytes
        self._write_error: StorageError | None = StorageError("load the log before appending to it")
        self._connection: sqlite3.Connection | None = None
        self._staged_records: list[bytes] = []
        # Batch of each peer's latest PeerLogRecord.
        self._latest_batch_by_peer: dict[Voter, int] = {}
        self._peer_records: dict[Voter, PeerLogRecord] = {}  # those records
        self._should_seal = False
        self._last_sealed_batch = 0  # 0 once no trace of it is left
        self.sealed_through: Slot | None = None
        self._sequence = 0  # of the last durable batch
        self._checksum = 0
        self._available_bytes = 0
        self._high_water = HighWaterMarks()  # includes the staged records
        self._batch_rows: deque[_BatchRow] = deque()  # the stored batches, oldest first
        # The last deleted batch.
        self._last_deleted_row = _BatchRow(0, 0, BALLOT_ZERO, BALLOT_ZERO, 0)
        self._compaction_target: Slot = 0  # the requested compaction point
        self._durable_compaction_slot: Slot = 0
        self._format = FORMAT  # FORMAT_CLOSED also represents FORMAT_RUNNING here
        self._required_format = FORMAT  # the format that the staged records need
        self._is_marked_running = False  # whether user_version is FORMAT_RUNNING
        self._disk = RealDisk(directory) if disk is None else disk
        self._snapshots = SnapshotFiles(
            self._disk,
            directory if snapshots is None else snapshots,
            owner_digest(identity),
            self._fail,
        )

    @property
    def sync_method(self) -> str:
        """The mechanism that makes a batch durable."""
        return "SQLite WAL, synchronous=FULL"

    @property
    def batches(self) -> int:
        """The number of stored batches."""
        return len(self._batch_rows)

    @property
    def disk_bytes(self) -> int:
        """The total size of the database, its write-ahead log and all snapshots."""
        files = (self._path, self._wal_path)
        log = sum(file.stat().st_size for file in files if file.exists())
        return log + self._snapshots.disk_bytes

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch and its checksum, which is chained over all earlier batches."""
        return LogEnd(self._sequence, self._checksum.to_bytes(_LOCATION_ID_BYTES, "big"))

    def lacks(self, end: LogEnd) -> bool:
        """Return whether a batch that was once durable is missing or has been replaced."""
        rows = self._batch_rows.copy()  # another thread may be writing
        index = end.batch - rows[0].sequence
        if index < 0:
            return False
        return index >= len(rows) or rows[index].checksum != int.from_bytes(end.place, "big")

    @property
    def room_bytes(self) -> int:
        """The usable free space at the last check, minus the bytes written since.

        SQLite reserves no space, so other processes may use it up. ``sync`` then raises
        ``StorageFull`` if SQLite reports a full disk; any other write error is fatal.
        """
        return max(0, self._available_bytes) if self._write_error is None else 0

    @property
    def reserve_due(self) -> bool:
        """Whether ``reserve`` should check the free space again."""
        return self._write_error is None and self._available_bytes < SPARE_BYTES

    def load(self) -> Loaded:
        """Read all batches, and make durable any that a killed process left unsynced.

        Raises:
            DataDamaged: The database is unreadable.
            StorageError: The database is in the format of another version.
        """
        if self._connection is not None:
            raise StorageError(f"{self._directory}: load was already called")
        has_wal = self._has_wal()  # check first, because connecting creates the file
        try:
            snapshot_errors = self._find_snapshots()
            connection = self._connect()
            number = self._check_format(connection)
            if number == FORMAT_RUNNING and not has_wal:
                self._raise_corrupt(
                    f"its write-ahead log, {self._wal_path.name}, is missing or empty, so the"
                    " latest writes and votes are lost"
                )
            self._is_marked_running = number == FORMAT_RUNNING
            self._format = self._required_format = min(number, FORMAT_CLOSED)
            (check,) = connection.execute("PRAGMA quick_check(1)").fetchone()
            if check != "ok":
                self._raise_corrupt(check)
            corruption = (
                self._read_compaction_summary(connection) if self._format > FORMAT else None
            )
            rows = connection.execute("SELECT sequence, body, checksum FROM batches ORDER BY 1")
            records, corruption = self._read(rows) if corruption is None else ([], corruption)
            rows.close()
            if not self._batch_rows and not corruption:
                self._raise_corrupt("the database contains no batch")
            if not self._sequence:
                self._raise_corrupt(corruption or "the database contains no batch")
            # SQLite recovers its write-ahead log (WAL) from the page cache without syncing it, so
            # force a checkpoint. After that, the database file holds all data, and the WAL file is
            # not needed until this process starts writing.
            if self._is_marked_running:
                self._set_format(connection, FORMAT_CLOSED)
            (busy, _, _) = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if self._format == FORMAT_CLOSED and corruption is None and not busy:
                self._set_format(connection, FORMAT_RUNNING)
                self._checkpoint(connection)
        except (sqlite3.Error, OverflowError) as error:
            if _is_disk_full_error(error):
                raise self._disk_full_error() from error
            self._raise_corrupt(str(error))
        if busy:
            raise StorageError(f"{self._path}: another process is using this database")
        if corruption is not None:
            self._write_error = DataDamaged(
                f"{self._path}: {corruption}; a promise may be lost, so this node must never vote"
                " again. Replace it with a node that has a new ID"
            )
            findings = (f"{DATABASE_NAME}: {corruption}", *snapshot_errors)
            return build_load_result(
                records, None, 0, findings, lambda _: ((1, SLOT_UNBOUNDED),), True
            )
        self._write_error = None
        # Make the WAL file's directory entry durable. SQLite's own directory sync may not survive
        # power loss, and a missing WAL file is treated as corruption at the next startup.
        self._disk.sync_directory(self._directory)
        self._check_free_space()
        snapshot, self._compaction_target = choose_snapshot(
            records,
            self.snapshots,
            snapshot_errors,
            self._durable_compaction_slot,
            self._last_deleted_row.highest,
        )
        return build_load_result(
            records, snapshot, self._compaction_target, snapshot_errors, lambda _: (), False
        )

    def _find_snapshots(self) -> list[str]:
        disk = self._disk
        try:
            for name in disk.names(self._directory):
                if name.endswith(TEMPORARY_SUFFIX):
                    disk.remove(self._directory / name)
            snapshot_errors = self._snapshots.find()
            # A killed process may have renamed a snapshot without syncing the directory.
            disk.sync_directory(self._directory)
        except OSError as error:
            raise StorageError(f"{self._directory}: cannot be read: {error}") from error
        return snapshot_errors

    def begin(self, feature: int) -> None:
        """Create the table and write batch 1. Called only by ``create``."""
        connection = self._connect()
        connection.execute(f"PRAGMA application_id={_APPLICATION_ID}")
        connection.execute(f"PRAGMA user_version={FORMAT}")
        connection.execute(
            "CREATE TABLE batches (sequence INTEGER PRIMARY KEY, body BLOB NOT NULL,"
            " checksum INTEGER NOT NULL)"
        )
        self._write_error = None
        self._write(b"")
        if feature >= FEATURE_ROLLBACK_DETECTION:
            self._required_format = FORMAT_CLOSED
            self.sync()

    def append(self, records: Sequence[Record]) -> None:
        """Stage records for the next ``sync``."""
        self._require_usable()
        for record in records:
            self._staged_records.append(frame_record(record))
            self._track_record(record, self._sequence + 1)
            self._required_format = max(self._required_format, _min_format_version(record))

    def sync(self) -> None:
        """Make the staged records durable as one row, and delete some compacted rows.

        Raises:
            StorageFailed: The write failed. Fatal.
            StorageFull: The disk is full. The records stay staged.
        """
        self._require_usable()
        if self._compaction_target > self._durable_compaction_slot > 0:
            self._repeat_stale_peer_records()
        last = self._last_deletable_row()
        needs_upgrade = self._required_format > self._format
        if (
            needs_upgrade
            or last is not None
            or self._compaction_target > self._durable_compaction_slot
        ):
            self._write_and_compact(self._last_deleted_row if last is None else last)
        elif self._staged_records:
            self._write(b"".join(self._staged_records))
        self._staged_records.clear()
        if self._should_seal:
            self._seal_log()
        elif 0 < self._last_sealed_batch <= self._last_deleted_row.sequence:
            self._vacuum()

    def _repeat_stale_peer_records(self) -> None:
        """Stage the records that have kept a row since the previous compaction.

        A removed peer never gets a newer one.
        """
        rows, compacted = self._batch_rows, self._durable_compaction_slot
        self.append(
            [
                self._peer_records[peer]
                for peer, batch in self._latest_batch_by_peer.items()
                if batch < self._sequence and rows[batch - rows[0].sequence].highest <= compacted
            ]
        )

    def seal(self) -> None:
        """See ``Purgeable``."""
        self.sealed_through = None
        self._should_seal = True

    def _seal_log(self) -> None:
        """Write a new row, which repeats the records that would keep the earlier ones."""
        sealed_batch = self._sequence
        self._write(b"".join(map(frame_record, self._peer_records.values())))
        self._latest_batch_by_peer = dict.fromkeys(self._peer_records, self._sequence)
        self._should_seal, self._last_sealed_batch = False, sealed_batch
        self.sealed_through = self._high_water.highest

    @property
    def has_sealed_records(self) -> bool:
        """See ``Purgeable``."""
        return bool(self._last_sealed_batch)

    def _vacuum(self) -> None:
        """Remove the deleted rows from the free space of the database, and from its WAL."""
        connection = self._require_connection()
        try:
            connection.execute("PRAGMA temp_store=MEMORY")  # the remaining rows are few
            connection.execute("VACUUM")
            # As in ``load``: while the database is marked as running, its WAL must not be empty.
            if self._is_marked_running:
                self._set_format(connection, FORMAT_CLOSED)
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if self._format == FORMAT_CLOSED:
                self._set_format(connection, FORMAT_RUNNING)
                self._checkpoint(connection)
            self._wal_backup_path.unlink(missing_ok=True)  # left by a crash during ``close``
        except (sqlite3.Error, OSError) as error:
            self._fail("vacuuming the log", error)
        self._last_sealed_batch = 0

    def _last_deletable_row(self) -> _BatchRow | None:
        """Return the last row of the prefix that can be deleted, if any.

        The newest row is always kept, as is each peer's latest ``PeerLogRecord``.
        """
        last = None
        first_needed_batch = min(self._latest_batch_by_peer.values(), default=self._sequence + 1)
        for row in islice(self._batch_rows, min(DELETES_PER_SYNC_MAX, len(self._batch_rows) - 1)):
            if row.highest > self._compaction_target or row.sequence >= first_needed_batch:
                break
            last = row
        return last if self._compaction_target else None

    def _write_and_compact(self, last: _BatchRow) -> None:
        """In one transaction: delete rows through ``last``, summarize them, and write the batch."""
        connection = self._require_connection()
        compacted = self._compaction_target
        summary = _COMPACTION_SUMMARY_STRUCT.pack(
            last.sequence, last.checksum, *last.promised, *last.issued, last.highest, compacted
        )
        body = b"".join(self._staged_records)
        format_ = max(self._required_format, FORMAT_COMPACTED)
        number = FORMAT_RUNNING if format_ == FORMAT_CLOSED else format_
        try:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute(f"PRAGMA user_version={number}")
            connection.execute(
                "CREATE TABLE IF NOT EXISTS removed"
                " (one INTEGER PRIMARY KEY, said BLOB NOT NULL, checksum INTEGER NOT NULL)"
            )
            connection.execute(
                "INSERT OR REPLACE INTO removed VALUES (1, ?, ?)", (summary, zlib.crc32(summary))
            )
            connection.execute("DELETE FROM batches WHERE sequence <= ?", (last.sequence,))
            if body:
                self._insert(body)
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            self._fail("compacting the log", error)
        if body:
            self._track_durable_batch(body)
        self._last_deleted_row = last
        if number == FORMAT_RUNNING and not self._is_marked_running:
            self._is_marked_running = True
            self._checkpoint(connection)
        self._format = self._required_format = format_
        self._durable_compaction_slot = compacted
        while self._batch_rows[0].sequence <= last.sequence:
            self._batch_rows.popleft()

    def compact(self, through: Slot) -> None:
        """Mark the slots at or below ``through`` as compacted.

        Later calls to ``sync`` delete the batches that contain only compacted slots.
        """
        self._require_usable()
        self._compaction_target = max(self._compaction_target, through)

    def reserve(self) -> None:
        """Check the free space. SQLite cannot preallocate any.

        Raises:
            StorageFull: Too little space is free.
        """
        self._require_usable()
        self._check_free_space()
        if self._available_bytes <= 0:
            raise StorageFull(
                f"{self._directory}: less than {SPARE_BYTES} bytes are free; free up space on this"
                " disk"
            )

    def close(self) -> None:
        """Close the database and unlock the directory. Staged records are discarded."""
        is_healthy = self._write_error is None
        self._write_error = StorageError(f"{self._directory}: this log is closed")
        connection, self._connection = self._connection, None
        if connection is not None:
            if is_healthy and self._is_marked_running:
                with suppress(sqlite3.Error):  # on failure, this looks like a crash
                    self._set_format(connection, FORMAT_CLOSED)
            if self._is_marked_running:
                self._close_and_keep_wal(connection)
            else:
                connection.close()
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    def _close_and_keep_wal(self, connection: sqlite3.Connection) -> None:
        """Close a database marked ``FORMAT_RUNNING`` without losing its write-ahead log file.

        SQLite deletes the file after its final checkpoint. No data is lost, but the next startup
        could not distinguish this deletion from the loss of the file.
        """
        backup = self._wal_backup_path
        with suppress(OSError):
            backup.hardlink_to(self._wal_path)
        connection.close()
        with suppress(OSError):
            if self._wal_path.exists():
                backup.unlink()
            else:
                backup.rename(self._wal_path)

    def _has_wal(self) -> bool:
        try:
            return self._wal_path.stat().st_size > 0
        except FileNotFoundError:
            return False

    def _set_format(self, connection: sqlite3.Connection, format_: int) -> None:
        """Durably set the format number. It stays in the write-ahead log until a checkpoint."""
        connection.execute(f"PRAGMA user_version={format_}")
        self._is_marked_running = format_ == FORMAT_RUNNING

    def _checkpoint(self, connection: sqlite3.Connection) -> None:
        """Checkpoint the format number into the database, so that a lost WAL can be detected.

        The write-ahead log file remains and is not emptied.
        """
        try:
            connection.execute("PRAGMA wal_checkpoint(FULL)").fetchone()
        except sqlite3.Error as error:
            if not _is_disk_full_error(error):
                self._fail("checkpointing the write-ahead log", error)
            # The disk is full. An automatic checkpoint follows within a few thousand pages.

    def _connect(self) -> sqlite3.Connection:
        # The runtime may call sync from a worker thread, one call at a time.
        connection = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        self._connection = connection
        connection.execute("PRAGMA locking_mode=EXCLUSIVE")
        (mode,) = connection.execute("PRAGMA journal_mode=WAL").fetchone()
        if mode != "wal":
            raise StorageError(f"{self._path}: SQLite cannot use WAL mode on this file system")
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute(f"PRAGMA wal_autocheckpoint={_CHECKPOINT_PAGES}")
        if sys.platform == "darwin":
            connection.execute("PRAGMA fullfsync=1")
            connection.execute("PRAGMA checkpoint_fullfsync=1")
        return connection

    def _require_connection(self) -> sqlite3.Connection:
        assert self._connection is not None  # the log is loaded
        return self._connection

    def _check_format(self, connection: sqlite3.Connection) -> int:
        (application_id,) = connection.execute("PRAGMA application_id").fetchone()
        (number,) = connection.execute("PRAGMA user_version").fetchone()
        if application_id != _APPLICATION_ID:
            self._raise_corrupt("the database is not a paxos log")
        if number not in _FORMATS:
            supported = ", ".join(map(str, _FORMATS))
            is_newer = number > max(_FORMATS)
            advice = f": {UPGRADE_ADVICE}" if is_newer else ". Run the version that wrote it"
            raise StorageError(
                f"{self._path}: format {number} is not supported; this version reads formats"
                f" {supported}{advice}"
            )
        return int(number)

    def _read_compaction_summary(self, connection: sqlite3.Connection) -> str | None:
        """Load the summary of the deleted batches. Return a finding if it is missing or corrupt."""
        row = connection.execute("SELECT said, checksum FROM removed").fetchone()
        if (
            row is None
            or not isinstance(row[0], bytes)
            or len(row[0]) != _COMPACTION_SUMMARY_STRUCT.size
        ):
            return "the summary of compacted batches is missing"
        if zlib.crc32(row[0]) != row[1]:
            return "the summary of compacted batches is corrupt"
        sequence, checksum, *ballots, highest, compacted = _COMPACTION_SUMMARY_STRUCT.unpack(row[0])
        promised, issued = Ballot(*ballots[:2]), Ballot(*ballots[2:])
        self._last_deleted_row = _BatchRow(sequence, checksum, promised, issued, highest)
        self._durable_compaction_slot = compacted
        self._sequence, self._checksum = sequence, checksum
        self._high_water = HighWaterMarks(promised, issued, highest)
        return None

    def _read(self, rows: sqlite3.Cursor) -> tuple[list[Record], str | None]:
        """Return the records before the first corrupt row, and the finding for that row, if any."""
        records: list[Record] = self._high_water.records()
        for sequence, body, checksum in rows:
            if sequence != self._sequence + 1:
                return records, f"batch {self._sequence + 1} is missing"
            if not isinstance(body, bytes) or checksum != self._chained_checksum(body):
                return records, f"batch {sequence} is corrupt"
            try:
                batch_records, rest = read_records(body)
            except ProtocolError as error:
                raise StorageError(
                    f"{self._path}: batch {sequence}: {describe_unreadable(error)}"
                ) from None
            if rest:
                return records, f"batch {sequence} is truncated"
            records += batch_records
            for record in batch_records:
                self._track_record(record, sequence)
            self._sequence, self._checksum = sequence, checksum
            self._track_row()
        return records, None

    def _chained_checksum(self, body: bytes) -> int:
        return zlib.crc32(
            body, zlib.crc32(_CHECKSUM_PREFIX_STRUCT.pack(self._sequence + 1, self._checksum))
        )

    def _write(self, body: bytes) -> None:
        """Make one row durable."""
        try:
            self._insert(body)
        except sqlite3.Error as error:
            self._fail("writing a batch", error)
        self._track_durable_batch(body)

    def _insert(self, body: bytes) -> None:
        self._require_connection().execute(
            "INSERT INTO batches VALUES (?, ?, ?)",
            (self._sequence + 1, body, self._chained_checksum(body)),
        )

    def _track_durable_batch(self, body: bytes) -> None:
        """Update the log's state after a row has become durable."""
        self._checksum = self._chained_checksum(body)
        self._sequence += 1
        self._available_bytes -= len(body)
        self._track_row()

    def _track_record(self, record: Record, sequence: int) -> None:
        """Update the tally and the peer index from a stored or staged record."""
        self._high_water.update(record)
        if type(record) is PeerLogRecord:
            self._latest_batch_by_peer[record.peer] = sequence
            self._peer_records[record.peer] = record

    def _track_row(self) -> None:
        high_water = self._high_water
        self._batch_rows.append(
            _BatchRow(
                self._sequence,
                self._checksum,
                high_water.promised,
                high_water.issued,
                high_water.highest,
            )
        )

    def _disk_full_error(self) -> StorageFull:
        self._available_bytes = 0
        self.snapshot_caches.clear()  # so that the next attempt may succeed
        return StorageFull(
            f"{self._directory}: not enough disk space for a batch; free up space on this disk"
        )

    def _fail(self, operation: str, error: Exception) -> NoReturn:
        """Raise ``StorageFailed`` for a failed write, or ``StorageFull`` if the disk is full.

        ``SQLITE_FULL`` is not fatal, because SQLite rolls the statement back before any fsync. A
        failed fsync has a different error code, whatever its cause.
        """
        if _is_disk_full_error(error):
            connection = self._require_connection()
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise self._disk_full_error() from error
        text = (
            f"{self._path}: {operation} failed: {error}; this process must exit because the"
            " state of"
            " the disk is unknown. Check the disk, then restart the node"
        )
        self._write_error = StorageFailed(text)
        raise StorageFailed(text) from error

    def _check_free_space(self) -> None:
        # Each batch is written twice: to the write-ahead log, and again at a checkpoint.
        self._available_bytes = (self._free_bytes(self._directory) - SPARE_BYTES) // 2

    def _raise_corrupt(self, problem: str) -> NoReturn:
        raise DataDamaged(f"{self._path}: {problem}; replace the node with one that has a new ID")
