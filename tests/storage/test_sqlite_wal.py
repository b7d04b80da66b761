"""A SQLite database whose write-ahead log (WAL) is missing is rejected, as votes may be lost."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from paxos.core.config import FEATURE_ROLLBACK_DETECTION
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, PeerLogRecord, Record
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import LogEnd
from paxos.storage.base import DataDamaged, Identity, StorageFailed, StorageFull
from paxos.storage.directory import DATABASE_NAME, SQLITE_WAL_NAME
from paxos.storage.scrub import scrub
from paxos.storage.sqlite import SqliteStorage, create, open_sqlite
from paxos.testing.snapshot_checks import save
from paxos.testing.storage_suite import CHECKS, Check, SqliteFixture

IDENTITY = Identity("c0ffee", 3, 99)


def accepted(slot: int, commands: bytes = b"command") -> list[Record]:
    return [AcceptedRecord(Ballot(2, 1), slot, Value(slot, commands))]


def opened(directory: Path) -> SqliteStorage:
    log = open_sqlite(directory)
    log.load()
    return log


def write(log: SqliteStorage, *records: Record) -> None:
    log.append(records)
    log.sync()


def killed(directory: Path) -> Path:
    """Return a copy of the directory as it would be if the process were killed now."""
    copy = directory.with_name(f"{directory.name}-killed")
    shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("lock"))
    return copy


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    create(tmp_path / "node", IDENTITY, feature=FEATURE_ROLLBACK_DETECTION)
    return tmp_path / "node"


@pytest.mark.parametrize(
    "lose", [Path.unlink, partial(Path.write_bytes, data=b"")], ids=["deleted", "emptied"]
)
@pytest.mark.parametrize("written", [0, 3])
def test_database_without_its_wal_is_permanently_rejected(
    directory: Path, lose: Callable[[Path], object], written: int
) -> None:
    log = opened(directory)
    for slot in range(1, written + 1):
        write(log, *accepted(slot))
    left = killed(directory)
    log.close()
    assert scrub(left).is_intact
    lose(left / SQLITE_WAL_NAME)
    for _ in range(2):
        with pytest.raises(DataDamaged, match=rf"{left}/.*sqlite3-wal, is missing.*replace the"):
            scrub(left)
        again = open_sqlite(left)
        with pytest.raises(DataDamaged, match=r"log\.sqlite3-wal, is missing.*replace the node"):
            again.load()
        again.close()


def test_database_recovers_from_its_wal_after_repeated_kills(
    directory: Path,
) -> None:
    for slot in (1, 2, 3):
        log = opened(directory)
        write(log, *accepted(slot))
        left = killed(directory)
        log.close()
        directory = left
    log = open_sqlite(directory)
    assert log.load().records == [*accepted(1), *accepted(2), *accepted(3)]
    log.close()


def test_cleanly_closed_database_needs_no_wal(directory: Path) -> None:
    for slot in (1, 2):
        log = opened(directory)
        assert (directory / SQLITE_WAL_NAME).stat().st_size > 0
        write(log, *accepted(slot))
        log.close()
        assert not (directory / SQLITE_WAL_NAME).exists()
    assert scrub(directory).is_intact
    log = open_sqlite(directory)
    assert log.load().records == [*accepted(1), *accepted(2)]
    log.close()


def test_wal_is_kept_after_a_disk_failure(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite would move it into the database and delete it, and a start would miss it."""
    log = opened(directory)
    write(log, *accepted(1))

    def broken(*_: object) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    monkeypatch.setattr(log, "_insert", broken)
    log.append(accepted(2))
    with pytest.raises(StorageFailed, match="disk I/O error"):
        log.sync()
    log.close()
    assert sorted(path.name for path in directory.iterdir()) == [
        "identity",
        DATABASE_NAME,
        SQLITE_WAL_NAME,
    ]
    log = open_sqlite(directory)
    assert log.load().records == accepted(1)
    log.close()


def test_older_database_detects_a_missing_wal_after_the_feature_level_is_raised(
    tmp_path: Path,
) -> None:
    directory, record = tmp_path / "node", PeerLogRecord(Voter(1, 5), LogEnd(7, b"place"))
    create(directory, IDENTITY, feature=FEATURE_ROLLBACK_DETECTION - 1)
    log = opened(directory)
    write(log, *accepted(9))
    save(log, 9)
    log.compact(9)
    log.sync()
    assert version(killed(directory)) == 2
    shutil.rmtree(killed_path(directory))
    write(log, record)
    left = killed(directory)
    log.close()
    (left / SQLITE_WAL_NAME).unlink()
    with closing(open_sqlite(left)) as log, pytest.raises(DataDamaged, match="is missing"):
        log.load()
    log = open_sqlite(directory)
    assert log.load().records[-1] == record
    save(log, 11)
    log.compact(11)
    log.sync()  # and compaction does not take it back
    log.close()
    assert version(directory) == 4


def killed_path(directory: Path) -> Path:
    return directory.with_name(f"{directory.name}-killed")


def version(directory: Path) -> int:
    with closing(sqlite3.connect(directory / DATABASE_NAME)) as connection:
        return int(connection.execute("PRAGMA user_version").fetchone()[0])


def test_batch_stays_staged_while_the_database_is_full(directory: Path) -> None:
    log = opened(directory)
    write(log, *accepted(1))
    connection = log._require_connection()
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    connection.execute(f"PRAGMA max_page_count={pages}")
    log.append(accepted(2, bytes(100_000)))
    for compacted in (0, 1):
        if compacted:
            save(log, 1)
            log.compact(1)
        with pytest.raises(StorageFull, match="free up space"):
            log.sync()
        assert log.room_bytes == 0
    connection.execute(f"PRAGMA max_page_count={pages + 1000}")
    log.reserve()
    assert log.room_bytes > 0
    log.sync()
    write(log, *accepted(3))
    log.close()
    log = open_sqlite(directory)
    assert log.load().records[-2:] == [*accepted(2, bytes(100_000)), *accepted(3)]
    log.close()


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__.removeprefix("check_"))
def test_sqlite_with_wal_loss_detection_passes_the_conformance_suite(
    check: Check, tmp_path: Path
) -> None:
    check(lambda: SqliteFixture(tmp_path, feature=FEATURE_ROLLBACK_DETECTION))
