"""The SQLite backend, and its equivalence with the segment and memory backends."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.core.config import Change, Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
    replay,
)
from paxos.core.consensus.value import NOOP, Value
from paxos.core.ids import Voter
from paxos.storage import segments
from paxos.storage.base import (
    SLOT_UNBOUNDED,
    DataDamaged,
    Identity,
    StorageError,
    StorageFull,
)
from paxos.storage.memory import MemoryStorage
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.sqlite import DATABASE_NAME, SPARE_BYTES, create, open_sqlite
from paxos.testing.snapshot_checks import save
from paxos.testing.storage_suite import MemoryFixture, SegmentFixture, SqliteFixture

IDENTITY = Identity("c0ffee", 3, 99)


def accepted(slot: int) -> list[Record]:
    return [AcceptedRecord(Ballot(2, 1), slot, Value(slot, b"command"))]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "node"
    create(path, IDENTITY)
    storage = open_sqlite(path, IDENTITY)
    storage.load()
    for slot in (1, 2, 3):
        storage.append(accepted(slot))
        storage.sync()
    storage.close()
    return path


@contextmanager
def edited(directory: Path) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(directory / DATABASE_NAME, isolation_level=None)) as connection:
        yield connection


def test_load_checkpoints_the_write_ahead_log(tmp_path: Path) -> None:
    bench = SqliteFixture(tmp_path)
    storage = bench.open()
    storage.load()
    storage.append(accepted(1))
    storage.sync()
    bench.kill()
    log = bench.data / (DATABASE_NAME + "-wal")
    assert log.stat().st_size > 0
    storage = bench.open()
    assert storage.load().records == accepted(1)
    assert log.stat().st_size == 0  # SQLite syncs what a checkpoint moves
    storage.close()


@pytest.mark.parametrize(
    ("edit", "kept"),
    [
        ("UPDATE batches SET body = x'c4' WHERE sequence = 3", 1),
        ("UPDATE batches SET checksum = checksum + 1 WHERE sequence = 3", 1),
        ("UPDATE batches SET body = 'text' WHERE sequence = 2", 0),
        ("DELETE FROM batches WHERE sequence = 3", 1),
        ("UPDATE batches SET sequence = 9 WHERE sequence = 4", 2),
    ],
)
def test_modified_row_is_corruption_that_blocks_further_writes(
    directory: Path, edit: str, kept: int
) -> None:
    with edited(directory) as connection:
        connection.execute(edit)
    storage = open_sqlite(directory)
    loaded = storage.load()
    assert len(loaded.records) == kept
    assert loaded.damage is not None
    assert loaded.damage.hides_promise
    assert loaded.damage.unknown == ((1, SLOT_UNBOUNDED),)
    with pytest.raises(DataDamaged, match="never vote again"):
        storage.append(accepted(4))
    storage.close()
    found = segments.inspect(directory)
    assert found.damage == loaded.damage


@pytest.mark.parametrize("edit", ["DELETE FROM batches", "PRAGMA application_id=1"])
def test_empty_or_foreign_database_is_corrupt(directory: Path, edit: str) -> None:
    with edited(directory) as connection:
        connection.execute(edit)
    storage = open_sqlite(directory)
    with pytest.raises(DataDamaged, match="replace the node"):
        storage.load()
    storage.close()


def test_unsupported_database_format_is_rejected_with_a_version_hint(directory: Path) -> None:
    with edited(directory) as connection:
        connection.execute("PRAGMA user_version=3")
    storage = open_sqlite(directory)
    with pytest.raises(StorageError, match=r"format 3.*Run the version"):
        storage.load()
    storage.close()


def test_file_that_is_not_a_database_is_corrupt(directory: Path) -> None:
    (directory / DATABASE_NAME).write_bytes(b"nonsense" * 1000)
    storage = open_sqlite(directory)
    with pytest.raises(DataDamaged, match="not a database"):
        storage.load()
    storage.close()


def test_opening_a_segment_directory_as_sqlite_fails_with_a_hint(tmp_path: Path) -> None:
    segments.create(tmp_path / "node", IDENTITY)
    with pytest.raises(DataDamaged, match="if the node uses segment files"):
        open_sqlite(tmp_path / "node")
    segments.open_segments(tmp_path / "node").close()  # and is not left locked


def test_log_rejects_a_second_load_and_calls_before_load_or_after_close(directory: Path) -> None:
    storage = open_sqlite(directory)
    with pytest.raises(StorageError, match="load the log"):
        storage.append(accepted(4))
    assert storage.room_bytes == 0
    storage.load()
    with pytest.raises(StorageError, match="load was already called"):
        storage.load()
    storage.close()
    storage.close()
    with pytest.raises(StorageError, match="closed"):
        storage.sync()


def test_free_space_below_the_headroom_counts_as_full(directory: Path) -> None:
    free = SPARE_BYTES + 4 * BLOCK_BYTES
    storage = open_sqlite(directory, free_bytes=lambda _: free)
    storage.load()
    assert storage.room_bytes == 2 * BLOCK_BYTES
    assert storage.reserve_due
    free = SPARE_BYTES
    with pytest.raises(StorageFull, match="free up space"):
        storage.reserve()
    assert storage.room_bytes == 0
    free = SPARE_BYTES * 4
    storage.reserve()
    assert storage.room_bytes > SPARE_BYTES
    storage.close()


def test_inspection_does_not_modify_the_database(directory: Path) -> None:
    before = {path.name: path.read_bytes() for path in directory.iterdir()}
    found = segments.inspect(directory)
    assert {path.name: path.read_bytes() for path in directory.iterdir()} == before
    assert found.storage == "sqlite"
    assert found.is_intact
    assert found.batches == 4
    assert found.records == {"accepted": 3}
    assert found.disk_bytes == (directory / DATABASE_NAME).stat().st_size


# --- all three backends recover the same state ----------------------------------------------------

ballots = st.builds(Ballot, st.integers(1, 9), st.integers(1, 3))
slots = st.integers(1, 12)
values = st.one_of(
    st.just(NOOP),
    st.builds(Value, st.integers(0, 2**62), st.binary(max_size=40)),
    st.builds(Value, st.integers(0, 9), st.integers(0, 14_000).map(bytes)),
)
any_record: st.SearchStrategy[Record] = st.one_of(
    st.builds(PromisedRecord, ballots),
    st.builds(IssuedRecord, ballots),
    st.builds(AcceptedRecord, ballots, slots, values),
    st.builds(DecidedRecord, slots, values),
    st.builds(WatermarkRecord, ballots, slots),
)
ends = st.sampled_from(["close", "kill", "power_cut"])
lives = st.lists(
    st.tuples(st.lists(st.lists(any_record, max_size=4), max_size=4), ends), max_size=3
)


# A third of the profile's examples: each runs three logs, one of them with real syncs.
@pytest.mark.slow
@settings(max_examples=settings().max_examples // 3)
@given(lives)
def test_all_backends_recover_the_same_records_after_random_restarts(
    tmp_path_factory: pytest.TempPathFactory, lives: list[tuple[list[list[Record]], str]]
) -> None:
    benches = (SegmentFixture(), SqliteFixture(tmp_path_factory.mktemp("sqlite")), MemoryFixture())
    written: list[Record] = []
    for batches, end in [*lives, ([], "close")]:
        for bench in benches:
            storage = bench.open()
            loaded = storage.load()
            assert loaded.damage is None
            assert list(loaded.records) == written
            assert replay(loaded.records) == replay(written)
            for batch in batches:
                storage.append(batch)
                storage.sync()
            storage.close() if end == "close" else getattr(bench, end)()
        written += [record for batch in batches for record in batch]


def version(directory: Path) -> int:
    with edited(directory) as connection:
        return int(connection.execute("PRAGMA user_version").fetchone()[0])


def test_first_membership_change_upgrades_the_database_to_format_2(directory: Path) -> None:
    change = Change(Configuration(2, Quorums.majority([Voter(1, 5)])))
    storage = open_sqlite(directory)
    loaded = storage.load()
    storage.append(accepted(4))
    storage.sync()
    storage.close()
    assert version(directory) == 1
    storage = open_sqlite(directory)
    storage.load()
    written: list[Record] = [DecidedRecord(5, Value(None, b"", change))]
    storage.append(written)
    storage.sync()
    storage.append(accepted(6))
    storage.sync()
    storage.close()
    assert version(directory) == 2
    storage = open_sqlite(directory)
    assert storage.load().records == [*loaded.records, *accepted(4), *written, *accepted(6)]
    storage.close()


@pytest.mark.parametrize(
    "edit",
    [
        "DELETE FROM removed",
        "UPDATE removed SET checksum = checksum + 1",
        "UPDATE removed SET said = x'00'",
    ],
)
def test_corrupt_compaction_summary_prevents_loading(directory: Path, edit: str) -> None:
    storage = open_sqlite(directory)
    storage.load()
    save(storage, 3)
    storage.compact(3)
    storage.sync()
    storage.close()
    assert version(directory) == 2
    with edited(directory) as connection:
        connection.execute(edit)
    storage = open_sqlite(directory)
    with pytest.raises(DataDamaged, match=r"summary of compacted batches.*replace the node"):
        storage.load()
    storage.close()


def test_memory_log_keeps_unsynced_writes_after_a_kill_but_not_a_power_cut() -> None:
    storage = MemoryStorage(IDENTITY)
    storage.load()
    storage.append(accepted(1))
    storage.write()
    storage.kill()
    with pytest.raises(StorageError, match="killed"):
        storage.append(accepted(2))
    with pytest.raises(StorageError, match="killed"):
        storage.load()
    again = storage.reopen(IDENTITY)
    assert list(again.load().records) == accepted(1)
    again.append(accepted(2))
    again.write()
    again.power_cut()
    assert list(again.reopen().load().records) == accepted(1)


def test_full_memory_log_keeps_its_staged_records() -> None:
    storage = MemoryStorage(IDENTITY, capacity=100)
    storage.load()
    assert storage.capacity == 100
    storage.append([*accepted(1), *accepted(2)])
    with pytest.raises(StorageFull):
        storage.sync()
    storage.capacity = 1000
    storage.sync()
    assert storage.disk_bytes == 1000 - storage.room_bytes
    assert not storage.reserve_due


def test_create_at_an_invalid_path_raises_storage_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    for make in (create, segments.create):
        with pytest.raises(StorageError, match="cannot be created"):
            make(tmp_path / "file" / "node", IDENTITY)


def test_sqlite_log_reports_its_size_and_sync_method(directory: Path) -> None:
    storage = open_sqlite(directory)
    storage.load()
    assert storage.disk_bytes >= (directory / DATABASE_NAME).stat().st_size
    assert "synchronous=FULL" in storage.sync_method
    storage.close()
