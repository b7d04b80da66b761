"""The second log: an SQLite database in WAL mode with ``synchronous=FULL``.

Owns one table, a row per batch, each with a checksum that goes on from the row before; and once the
log was compacted another one, of one row, that says what came before the first batch that is left.
Snapshots are files beside the database, as with the default log. It must never know how that one
works: it is what that one is compared with, and the choice for who would rather trust an old
database than our files. It costs about twice as much per sync. It guards the same law of the port.

What it cannot do, and the default can: SQLite takes a damaged end of its write-ahead log for a
transaction that was never finished, and drops it and what follows. Until a checkpoint has moved
them into the database (at each start and close, and every few thousand pages), batches are
therefore safe from a crash and from loss of power, but not from a disk that changes bits. If all of
that log is gone (deleted, or left out of a copy), the database says so, from ``FEATURE_COPIES`` on:
its format has one number while a node runs and until it has ended, and another one after that.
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
from paxos.core.ballot import BALLOT_ZERO, Ballot
from paxos.core.config import FEATURE_COPIES, FEATURE_FIRST
from paxos.core.ids import Slot, Voter
from paxos.core.messages import LogEnd, SnapshotName
from paxos.core.records import AcceptedRecord, DecidedRecord, PeerLogRecord, Record
from paxos.storage.base import (
    SLOT_UNBOUNDED,
    DataDamaged,
    Identity,
    Loaded,
    StorageError,
    StorageFailed,
    StorageFull,
)
from paxos.storage.batch_body import Tally, frame_record, read_records
from paxos.storage.directory import (
    TEMPORARY_SUFFIX,
    start_directory,
    take_directory,
    write_identity,
)
from paxos.storage.disk import Disk, Lock, RealDisk
from paxos.storage.read_only import DATABASE_NAME, LOG_NAME
from paxos.storage.segment_format import owner_digest
from paxos.storage.snapshot_choice import loaded, resume
from paxos.storage.snapshots import SnapshotFile, SnapshotFiles

__all__ = ["DATABASE_NAME", "SPARE_BYTES", "SqliteStorage", "create", "open_sqlite"]

FORMAT = 1
"""Kept in the database's ``user_version``, as long as there is nothing in it that is new since."""

FORMAT_REMOVED = 2
"""With the table that says what came before, and with records that hold changes of membership."""

FORMAT_ENDED = 4
"""Likewise; and no write-ahead log belongs to it, as the node that wrote it has ended. (Nothing has
the number 3: it stands for what no release knows.)"""

FORMAT_RUNNING = 5
"""Likewise, but a write-ahead log does belong to it."""

REMOVED_ROWS_MAX = 256
"""Batches that one sync removes at most, so that none takes long."""

SPARE_BYTES = 64 * 1024 * 1024
"""Less free space than this on the file system counts as full: SQLite cannot reserve any, and needs
some for its checkpoints."""

_FORMATS = (FORMAT, FORMAT_REMOVED, FORMAT_ENDED, FORMAT_RUNNING)
_APPLICATION_ID = 0x4D50584C
_CHECKPOINT_PAGES = 4000
_PLACE_BYTES = 4
_LINK = struct.Struct(">QI")
_REMOVED = struct.Struct(">QIQQQQQQ")


class _Row(NamedTuple):
    """A batch that is there, or the last one that was removed: what must be known once it is gone.

    ``highest`` is the highest slot in it or in any batch before it.
    """

    sequence: int
    checksum: int
    promised: Ballot
    issued: Ballot
    highest: Slot


def create(directory: Path, identity: Identity, *, feature: int = FEATURE_FIRST) -> None:
    """Make a node's data directory: batch 1, then the identity. Once in the life of a node.

    Args:
        directory: Is made if it does not exist; must be empty if it does.
        identity: Whose it will be, for ever.
        feature: What every member of the cluster understands.

    Raises:
        StorageError: The directory is not empty, or could not be made.
    """
    disk = RealDisk()
    lock = start_directory(disk, directory)
    log = SqliteStorage(directory, identity, lock)
    try:
        log.begin(feature)
        disk.sync_directory(directory)
        write_identity(disk, directory, identity)
    except (OSError, sqlite3.Error) as error:
        raise StorageError(f"{directory}: cannot be made: {error}") from error
    finally:
        log.close()


def open_sqlite(
    directory: Path,
    expected: Identity | None = None,
    *,
    free_bytes: Callable[[Path], int] | None = None,
    disk: Disk | None = None,
) -> SqliteStorage:
    """Open a node's log and hold its directory. Call ``load`` next.

    Args:
        directory: Made by ``create`` of this module.
        expected: Whose log it must be, or None to take it as it is.
        free_bytes: Tells the free space of the file system at a directory.
        disk: Where the snapshots are; the file system of this machine by default.

    Raises:
        WrongIdentity: It belongs to another node, cluster or incarnation, or to nobody.
        DirectoryInUse: Another process holds it.
        DataDamaged: The identity file is damaged, or the database is gone.
    """
    lock, identity = take_directory(RealDisk(), directory, expected)
    if not (directory / DATABASE_NAME).exists():
        lock.release()
        raise DataDamaged(
            f"{directory}: there is an identity but no {DATABASE_NAME}; if it was kept by the other"
            " kind of storage, say so in the configuration, else replace the node"
        )
    return SqliteStorage(directory, identity, lock, free_bytes=free_bytes, disk=disk)


def _free_bytes(directory: Path) -> int:
    return shutil.disk_usage(directory).free


def _is_full(error: Exception) -> bool:
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _format_of(record: Record) -> int:
    """Return the first format in which a log may hold a record."""
    if isinstance(record, PeerLogRecord):
        return FORMAT_ENDED
    if isinstance(record, AcceptedRecord | DecidedRecord) and record.value.change:
        return FORMAT_REMOVED
    return FORMAT


class SqliteStorage:
    """One node's log in SQLite. Made by ``open_sqlite``.

    ``snapshots`` is where its snapshots are, if not beside the database.

    Attributes:
        identity: Whose log it is.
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
        self._log_path = directory / LOG_NAME
        self._lock = lock
        self._free_bytes = _free_bytes if free_bytes is None else free_bytes
        self._refusal: StorageError | None = StorageError("load the log before appending to it")
        self._connection: sqlite3.Connection | None = None
        self._staged: list[bytes] = []
        self._peers_in: dict[Voter, int] = {}  # the batch with the latest record of each's log
        self._sequence = 0  # of the last durable batch
        self._checksum = 0
        self._room = 0
        self._tally = Tally()  # behind everything staged
        self._rows: deque[_Row] = deque()  # the batches that are there, the oldest first
        self._removed = _Row(0, 0, BALLOT_ZERO, BALLOT_ZERO, 0)  # the last one that is not
        self._compacted: Slot = 0  # asked for
        self._compacted_durably: Slot = 0
        self._format = FORMAT  # FORMAT_ENDED stands for both that say whether a log belongs to it
        self._format_due = FORMAT  # of what is staged
        self._says_running = False  # the database does, or what SQLite's log has for it
        self._disk = RealDisk() if disk is None else disk
        self._snapshots = SnapshotFiles(
            self._disk,
            directory if snapshots is None else snapshots,
            owner_digest(identity),
            self._fail,
        )

    @property
    def sync_method(self) -> str:
        """How a batch becomes durable."""
        return "SQLite WAL, synchronous=FULL"

    @property
    def batches(self) -> int:
        """How many batches are there."""
        return len(self._rows)

    @property
    def disk_bytes(self) -> int:
        """Bytes of the database and its write-ahead log, and of all snapshots."""
        files = (self._path, self._log_path)
        log = sum(file.stat().st_size for file in files if file.exists())
        return log + self._snapshots.disk_bytes

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch, and its checksum: that goes on from all batches before."""
        return LogEnd(self._sequence, self._checksum.to_bytes(_PLACE_BYTES, "big"))

    def lacks(self, end: LogEnd) -> bool:
        """Whether the log lacks a batch that it once held: none stands there, or another one."""
        rows = self._rows.copy()  # a thread may write beside this
        place = end.batch - rows[0].sequence
        if place < 0:
            return False
        return place >= len(rows) or rows[place].checksum != int.from_bytes(end.place, "big")

    @property
    def snapshots(self) -> tuple[SnapshotName, ...]:
        """The durable snapshots that are not known to be spoilt, the oldest first."""
        return self._snapshots.names

    @property
    def room_bytes(self) -> int:
        """Free space when it was last looked at, less what went into the log since.

        Others may use it up too: SQLite reserves nothing. A write that then fails is fatal.
        """
        return max(0, self._room) if self._refusal is None else 0

    @property
    def reserve_due(self) -> bool:
        """Whether the free space should be looked at again."""
        return self._refusal is None and self._room < SPARE_BYTES

    def load(self) -> Loaded:
        """Read all batches, and make durable what a killed process may have left unsynced.

        Raises:
            DataDamaged: The database cannot be read.
            StorageError: Another version wrote it.
        """
        if self._connection is not None:
            raise StorageError(f"{self._directory}: load was called before")
        has_log = self._has_log()  # SQLite makes one
        try:
            spoilt = self._find_snapshots()
            connection = self._connect()
            number = self._check_format(connection)
            if number == FORMAT_RUNNING and not has_log:
                self._damaged(
                    f"its write-ahead log, {self._log_path.name}, is missing or empty, and with it"
                    " what was written last, votes too"
                )
            self._says_running = number == FORMAT_RUNNING
            self._format = self._format_due = min(number, FORMAT_ENDED)
            (check,) = connection.execute("PRAGMA quick_check(1)").fetchone()
            if check != "ok":
                self._damaged(check)
            finding = self._read_removed(connection) if self._format > FORMAT else None
            rows = connection.execute("SELECT sequence, body, checksum FROM batches ORDER BY 1")
            records, finding = self._read(rows) if finding is None else ([], finding)
            rows.close()
            if not self._rows and not finding:
                self._damaged("it holds no batch")
            if not self._sequence:
                self._damaged(finding or "it holds no batch")
            # SQLite recovers its log from the page cache and would not sync what it found there.
            # Once that is done nothing needs the log, until this run begins.
            if self._says_running:
                self._say(connection, FORMAT_ENDED)
            (busy, _, _) = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if self._format == FORMAT_ENDED and finding is None and not busy:
                self._say(connection, FORMAT_RUNNING)
                self._move_log(connection)
        except (sqlite3.Error, OverflowError) as error:
            if _is_full(error):
                raise self._full() from error
            self._damaged(str(error))
        if busy:
            raise StorageError(f"{self._path}: somebody else is using this database")
        if finding is not None:
            self._refusal = DataDamaged(
                f"{self._path}: {finding}; a promise may be lost: this node must never vote again,"
                " replace it by one with a new id"
            )
            findings = (f"{DATABASE_NAME}: {finding}", *spoilt)
            return loaded(records, None, 0, findings, lambda _: ((1, SLOT_UNBOUNDED),), True)
        self._refusal = None
        self._disk.sync_directory(self._directory)  # the name of the log: SQLite's sync is too weak
        self._look_at_room()
        snapshot, self._compacted = resume(
            records, self.snapshots, spoilt, self._compacted_durably, self._removed.highest
        )
        return loaded(records, snapshot, self._compacted, spoilt, lambda _: (), False)

    def _find_snapshots(self) -> list[str]:
        disk = self._disk
        try:
            for name in disk.names(self._directory):
                if name.endswith(TEMPORARY_SUFFIX):
                    disk.remove(self._directory / name)
            spoilt = self._snapshots.find()
            # The name of one that a killed process has just finished may not be durable yet.
            disk.sync_directory(self._directory)
        except OSError as error:
            raise StorageError(f"{self._directory}: cannot be read: {error}") from error
        return spoilt

    def begin(self, feature: int) -> None:
        """Make the table, and batch 1. Only ``create`` does this."""
        connection = self._connect()
        connection.execute(f"PRAGMA application_id={_APPLICATION_ID}")
        connection.execute(f"PRAGMA user_version={FORMAT}")
        connection.execute(
            "CREATE TABLE batches (sequence INTEGER PRIMARY KEY, body BLOB NOT NULL,"
            " checksum INTEGER NOT NULL)"
        )
        self._refusal = None
        self._write(b"")
        if feature >= FEATURE_COPIES:
            self._format_due = FORMAT_ENDED
            self.sync()

    def append(self, records: Sequence[Record]) -> None:
        """Stage records for the next ``sync``."""
        self._require_usable()
        for record in records:
            self._staged.append(frame_record(record))
            self._note(record, self._sequence + 1)
            self._format_due = max(self._format_due, _format_of(record))

    def sync(self) -> None:
        """Make everything staged durable as one row, and remove some that may be gone.

        Raises:
            StorageFailed: Fatal.
            StorageFull: There is no room. What is staged stays staged.
        """
        self._require_usable()
        last = self._removable()
        is_new = self._format_due > self._format
        if is_new or last is not None or self._compacted > self._compacted_durably:
            self._write_and_remove(self._removed if last is None else last)
        elif self._staged:
            self._write(b"".join(self._staged))
        self._staged.clear()

    def _removable(self) -> _Row | None:
        """Return the last of the oldest rows that may be gone, if any; the newest always stays.

        So does what is known of the log of each peer, until it was written again.
        """
        last = None
        needed = min(self._peers_in.values(), default=self._sequence + 1)
        for row in islice(self._rows, min(REMOVED_ROWS_MAX, len(self._rows) - 1)):
            if row.highest > self._compacted or row.sequence >= needed:
                break
            last = row
        return last if self._compacted else None

    def _write_and_remove(self, last: _Row) -> None:
        """Do both in one step, and say what was before that which stays."""
        connection = self._connected()
        compacted = self._compacted
        said = _REMOVED.pack(
            last.sequence, last.checksum, *last.promised, *last.issued, last.highest, compacted
        )
        body = b"".join(self._staged)
        format_ = max(self._format_due, FORMAT_REMOVED)
        number = FORMAT_RUNNING if format_ == FORMAT_ENDED else format_
        try:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute(f"PRAGMA user_version={number}")
            connection.execute(
                "CREATE TABLE IF NOT EXISTS removed"
                " (one INTEGER PRIMARY KEY, said BLOB NOT NULL, checksum INTEGER NOT NULL)"
            )
            connection.execute(
                "INSERT OR REPLACE INTO removed VALUES (1, ?, ?)", (said, zlib.crc32(said))
            )
            connection.execute("DELETE FROM batches WHERE sequence <= ?", (last.sequence,))
            if body:
                self._insert(body)
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            self._fail("compacting the log", error)
        if body:
            self._advance(body)
        self._removed = last
        if number == FORMAT_RUNNING and not self._says_running:
            self._says_running = True
            self._move_log(connection)
        self._format = self._format_due = format_
        self._compacted_durably = compacted
        while self._rows[0].sequence <= last.sequence:
            self._rows.popleft()

    def begin_snapshot(self, through: Slot) -> SnapshotFile:
        """Begin to write a snapshot, in a file beside the database.

        Raises:
            StorageFull: There is no room.
            StorageFailed: The disk failed. Fatal.
        """
        self._require_usable()
        return self._snapshots.begin(through)

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Return bytes of a durable snapshot, verified.

        Raises:
            LookupError: It is not there, or not any more.
            DataDamaged: These bytes are not what was written. It is in ``snapshots`` no more.
        """
        return self._snapshots.read(name, offset, length)

    def compact(self, through: Slot) -> None:
        """Let the next syncs remove the batches that hold nothing above ``through``."""
        self._require_usable()
        self._compacted = max(self._compacted, through)

    def reserve(self) -> None:
        """Look at the free space: there is nothing else to reserve here.

        Raises:
            StorageFull: There is too little.
        """
        self._require_usable()
        self._look_at_room()
        if self._room <= 0:
            raise StorageFull(
                f"{self._directory}: less than {SPARE_BYTES} bytes are free; make room on this disk"
            )

    def close(self) -> None:
        """Let go of the directory. What was staged is gone."""
        is_well = self._refusal is None
        self._refusal = StorageError(f"{self._directory}: this log is closed")
        connection, self._connection = self._connection, None
        if connection is not None:
            if is_well and self._says_running:
                with suppress(sqlite3.Error):  # then it is closed as if it had been killed
                    self._say(connection, FORMAT_ENDED)
            if self._says_running:
                self._close_and_keep_log(connection)
            else:
                connection.close()
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    def _close_and_keep_log(self, connection: sqlite3.Connection) -> None:
        """Close a database that says that a log belongs to it.

        SQLite deletes that when it has moved all of it: nothing is lost, and nobody could tell.
        """
        kept = self._log_path.with_suffix(self._log_path.suffix + "-kept")
        with suppress(OSError):
            kept.hardlink_to(self._log_path)
        connection.close()
        with suppress(OSError):
            if self._log_path.exists():
                kept.unlink()
            else:
                kept.rename(self._log_path)

    def _has_log(self) -> bool:
        try:
            return self._log_path.stat().st_size > 0
        except FileNotFoundError:
            return False

    def _say(self, connection: sqlite3.Connection, format_: int) -> None:
        """Say durably whether a log belongs to the database: in that log, for now."""
        connection.execute(f"PRAGMA user_version={format_}")
        self._says_running = format_ == FORMAT_RUNNING

    def _move_log(self, connection: sqlite3.Connection) -> None:
        """Let the database itself say it, should the log be lost. That stays, and is not empty."""
        try:
            connection.execute("PRAGMA wal_checkpoint(FULL)").fetchone()
        except sqlite3.Error as error:
            if not _is_full(error):
                self._fail("moving the write-ahead log", error)
            # A later checkpoint does it: there is one every few thousand pages.

    def _connect(self) -> sqlite3.Connection:
        # The runtime may sync on a thread of its own, one call at a time.
        connection = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        self._connection = connection
        connection.execute("PRAGMA locking_mode=EXCLUSIVE")
        (mode,) = connection.execute("PRAGMA journal_mode=WAL").fetchone()
        if mode != "wal":
            raise StorageError(f"{self._path}: SQLite cannot keep a write-ahead log here")
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute(f"PRAGMA wal_autocheckpoint={_CHECKPOINT_PAGES}")
        if sys.platform == "darwin":
            connection.execute("PRAGMA fullfsync=1")
            connection.execute("PRAGMA checkpoint_fullfsync=1")
        return connection

    def _connected(self) -> sqlite3.Connection:
        assert self._connection is not None  # usable
        return self._connection

    def _check_format(self, connection: sqlite3.Connection) -> int:
        (application,) = connection.execute("PRAGMA application_id").fetchone()
        (number,) = connection.execute("PRAGMA user_version").fetchone()
        if application != _APPLICATION_ID:
            self._damaged("it is not a log of this program")
        if number not in _FORMATS:
            known = ", ".join(map(str, _FORMATS))
            raise StorageError(
                f"{self._path}: format {number}, this program reads formats {known};"
                " start the version that wrote it"
            )
        return int(number)

    def _read_removed(self, connection: sqlite3.Connection) -> str | None:
        """Take in what is said of the batches that were removed; return what is wrong with it."""
        row = connection.execute("SELECT said, checksum FROM removed").fetchone()
        if row is None or not isinstance(row[0], bytes) or len(row[0]) != _REMOVED.size:
            return "what was removed is not said"
        if zlib.crc32(row[0]) != row[1]:
            return "what is said of the batches that were removed is damaged"
        sequence, checksum, *ballots, highest, compacted = _REMOVED.unpack(row[0])
        promised, issued = Ballot(*ballots[:2]), Ballot(*ballots[2:])
        self._removed = _Row(sequence, checksum, promised, issued, highest)
        self._compacted_durably = compacted
        self._sequence, self._checksum = sequence, checksum
        self._tally = Tally(promised, issued, highest)
        return None

    def _read(self, rows: sqlite3.Cursor) -> tuple[list[Record], str | None]:
        """Return the records up to the first row that is not what was written, and its finding."""
        records: list[Record] = self._tally.records()
        for sequence, body, checksum in rows:
            if sequence != self._sequence + 1:
                return records, f"batch {self._sequence + 1} is missing"
            if not isinstance(body, bytes) or checksum != self._link(body):
                return records, f"batch {sequence} is damaged"
            try:
                whole, rest = read_records(body)
            except ProtocolError as error:
                raise StorageError(f"{self._path}: batch {sequence}: {error}") from None
            if rest:
                return records, f"batch {sequence} is cut short"
            records += whole
            for record in whole:
                self._note(record, sequence)
            self._sequence, self._checksum = sequence, checksum
            self._note_row()
        return records, None

    def _link(self, body: bytes) -> int:
        return zlib.crc32(body, zlib.crc32(_LINK.pack(self._sequence + 1, self._checksum)))

    def _write(self, body: bytes) -> None:
        """Make one row durable."""
        try:
            self._insert(body)
        except sqlite3.Error as error:
            self._fail("writing a batch", error)
        self._advance(body)

    def _insert(self, body: bytes) -> None:
        self._connected().execute(
            "INSERT INTO batches VALUES (?, ?, ?)", (self._sequence + 1, body, self._link(body))
        )

    def _advance(self, body: bytes) -> None:
        """The row is durable."""
        self._checksum = self._link(body)
        self._sequence += 1
        self._room -= len(body)
        self._note_row()

    def _note(self, record: Record, sequence: int) -> None:
        """Take in a record that stands in a batch, or is going to."""
        self._tally.note(record)
        if type(record) is PeerLogRecord:
            self._peers_in[record.peer] = sequence

    def _note_row(self) -> None:
        tally = self._tally
        self._rows.append(
            _Row(self._sequence, self._checksum, tally.promised, tally.issued, tally.highest)
        )

    def _full(self) -> StorageFull:
        self._room = 0
        return StorageFull(
            f"{self._directory}: there is no room for a batch; make room on this disk"
        )

    def _fail(self, doing: str, error: Exception) -> NoReturn:
        """Say that a write failed.

        Not so if SQLite says that the disk is full: it has taken the step back before any sync, and
        is sure of it. An error of a sync is another one, whatever its reason.
        """
        if _is_full(error):
            connection = self._connected()
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise self._full() from error
        text = (
            f"{self._path}: {doing} failed: {error}; this process must end, as nobody"
            " knows what the disk kept. Check the disk, then start the node again"
        )
        self._refusal = StorageFailed(text)
        raise StorageFailed(text) from error

    def _look_at_room(self) -> None:
        # A batch is written twice: into the write-ahead log, and at a checkpoint.
        self._room = (self._free_bytes(self._directory) - SPARE_BYTES) // 2

    def _damaged(self, what: str) -> NoReturn:
        raise DataDamaged(f"{self._path}: {what}; replace the node by one with a new id")

    def _require_usable(self) -> None:
        if self._refusal is not None:
            raise type(self._refusal)(str(self._refusal))
