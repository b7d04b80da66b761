"""All three storage backends pass the shipped conformance suite."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from paxos.core.consensus.records import AcceptedRecord, PromisedRecord
from paxos.storage.base import Identity, StorageFailed
from paxos.storage.memory import MemoryStorage
from paxos.testing.snapshot_checks import check_records_synced_with_a_compaction_are_kept
from paxos.testing.storage_suite import (
    CHECKS,
    Check,
    MemoryFixture,
    SegmentFixture,
    SqliteFixture,
    StorageBroken,
    check_storage,
)


def name_of(check: Check) -> str:
    return check.__name__.removeprefix("check_")


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS, ids=name_of)
def test_segment_storage_passes_the_conformance_suite(check: Check) -> None:
    check(SegmentFixture)


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS, ids=name_of)
def test_sqlite_storage_passes_the_conformance_suite(check: Check, tmp_path: Path) -> None:
    check(lambda: SqliteFixture(tmp_path))


@pytest.mark.parametrize("check", CHECKS, ids=name_of)
def test_memory_storage_passes_the_conformance_suite(check: Check) -> None:
    check(MemoryFixture)


def test_suite_runs_without_a_test_framework() -> None:
    check_storage(MemoryFixture)


real_sync, real_reopen = MemoryStorage.sync, MemoryStorage.reopen


def sync_retried(storage: MemoryStorage) -> None:
    """Wrongly allow a failed sync to be retried."""
    fails, storage.fails_next_sync = storage.fails_next_sync, False
    if fails:
        raise StorageFailed("failed")
    real_sync(storage)


def reopen_shared(storage: MemoryStorage, expected: Identity | None = None) -> MemoryStorage:
    """Wrongly allow a second process to open the log."""
    storage.kill()
    return real_reopen(storage, expected)


@pytest.mark.parametrize(
    ("verb", "broken", "text"),
    [
        ("sync", MemoryStorage.write, "records are missing"),
        ("sync", sync_retried, "succeeded after a failed sync"),
        ("reopen", reopen_shared, "two logs opened one directory"),
    ],
)
def test_conformance_suite_detects_broken_storage(
    monkeypatch: pytest.MonkeyPatch, verb: str, broken: Callable[..., object], text: str
) -> None:
    monkeypatch.setattr(MemoryStorage, verb, broken)
    with pytest.raises(StorageBroken, match=text):
        check_storage(MemoryFixture)


def is_compacting(storage: MemoryStorage) -> bool:
    return storage._compaction_target > storage._disk.compacted_through


def is_covered(storage: MemoryStorage, record: object) -> bool:
    return isinstance(record, AcceptedRecord) and record.slot <= storage._compaction_target


@pytest.mark.parametrize(
    ("method", "is_lost"),
    [
        ("compact", lambda storage, record: True),
        (
            "compact",
            lambda storage, record: not is_compacting(storage) and storage._compaction_target,
        ),
        ("compact", lambda storage, record: is_compacting(storage)),
        ("append", lambda storage, record: is_compacting(storage)),
        ("begin_snapshot", lambda storage, record: True),
        ("reserve", lambda storage, record: True),
        ("sync", lambda storage, record: is_compacting(storage)),
        ("sync", lambda storage, record: is_compacting(storage) and type(record) is PromisedRecord),
        ("sync", is_covered),
    ],
)
def test_conformance_suite_detects_staged_records_lost_around_a_compaction(
    monkeypatch: pytest.MonkeyPatch, method: str, is_lost: Callable[..., object]
) -> None:
    real = getattr(MemoryStorage, method)

    def lossy(storage: MemoryStorage, *arguments: object) -> object:
        staged = storage._staged_records
        staged[:] = [record for record in staged if not is_lost(storage, record)]
        return real(storage, *arguments)

    monkeypatch.setattr(MemoryStorage, method, lossy)
    with pytest.raises(StorageBroken, match="synced records are lost after"):
        check_records_synced_with_a_compaction_are_kept(MemoryFixture)


@pytest.mark.parametrize("method", ["crashes", "flips"])
def test_suite_fails_if_the_fixture_injects_no_fault(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MemoryFixture, method, lambda *_: iter(()))
    with pytest.raises(StorageBroken, match=rf"{method}\(\) yields no"):
        check_storage(MemoryFixture)
