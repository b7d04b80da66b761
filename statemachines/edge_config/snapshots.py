"""The snapshot records of the configuration store.

A header is followed by the tables (quota, leases, deletions), all keys at the oldest revision, and
the later changes. A record's length identifies its kind. Below feature level 8, and until the first
command of ``KvClient``, a snapshot has only the record kinds of level 7.

From level 8 on, keys with small values are in batches: a list of keys and a list of their encoded
versions. A restore does not decode those, so the size of the state is recorded too.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, groupby, islice
from typing import Any

from msgpack import packb, unpackb

from statemachines.common.fields import Fields
from statemachines.common.quota import Quota
from statemachines.common.snapshot_records import SnapshotDamaged
from statemachines.edge_config import deletions
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.mvcc import EncodedBatch, MvccStore, StoreCapture, Version

_SNAPSHOT_NAME = "edge_config"
_SNAPSHOT_FORMAT = 1
_COMPACT_REVISION_TAG = "floor"
_SIZE_RECORD_TAG = "size"
_BATCH_RECORD_TAG = "batch"
_KEYS_PER_BATCH = 256
_CHANGE_FIELD_COUNTS = (5, 6)  # revision, key, value, content type, time, and an optional lease
_VERSION_FIELD_COUNTS = (7, 8)


def snapshot_records(
    store: MvccStore,
    table_records: Iterator[Fields],
    use_batches: bool,
    history_bytes_max: int | None = None,
) -> Iterator[Fields | bytes]:
    """Capture the store now, and return an iterator over its records and ``table_records``."""
    compaction_records = (
        ()
        if store.compact_revision is None
        else ((_COMPACT_REVISION_TAG, store.compact_revision, None, None),)
    )
    size = ((_SIZE_RECORD_TAG, store.state_bytes, None, None),) if use_batches else ()
    return _iter_records(
        store.capture(history_bytes_max),
        chain(compaction_records, size, table_records),
        use_batches,
    )


def _iter_records(
    capture: StoreCapture, table_records: Iterator[Fields], use_batches: bool
) -> Iterator[Fields | bytes]:
    retention = (capture.revision, capture.oldest, capture.keep_revisions)
    restore_revision = (capture.restore_revision,) if capture.restore_revision else ()
    yield (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT, *retention, *restore_revision)
    yield from table_records
    for kind, run in groupby(capture.base(), lambda pair: type(pair[1])):
        while use_batches and kind is bytes and (batch := list(islice(run, _KEYS_PER_BATCH))):
            yield _BATCH_RECORD_TAG, packb(list(zip(*batch, strict=True))), None, None
        yield from (version for _, version in run)
    for key, value, content_type, _, revision, _, *time_and_lease in capture.log():
        # The other fields of a version can be derived from the preceding changes.
        yield revision, key, value, content_type, *time_and_lease


def restore_state(
    records: Iterator[Fields], allow_gaps: bool
) -> tuple[MvccStore, LeaseTable, Quota | None]:
    """Rebuild the state from snapshot records. ``allow_gaps`` allows revisions without changes."""
    leases, quota, compact_revision, size = LeaseTable(), None, None, None
    deletion_records: list[Fields] = []
    try:
        name, format_id, revision, oldest, keep_revisions, *restore_revision = next(records, ())
        if (name, format_id) != (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT):
            raise SnapshotDamaged(f"not a snapshot of {_SNAPSHOT_NAME}, format {_SNAPSHOT_FORMAT}")
        table_records: list[Fields] = []
        first_change: list[Fields] = []
        store = MvccStore(
            keep_revisions,
            oldest,
            _read_base_versions(records, table_records, first_change),
            *restore_revision,
        )
        for record in table_records:
            if not leases.is_lease_record(record):
                raise SnapshotDamaged("the snapshot has records in an unknown format")
            if len(record) == 4 and record[0] == _COMPACT_REVISION_TAG:
                compact_revision = record[1]
            elif len(record) == 4 and record[0] == _SIZE_RECORD_TAG:
                size = record[1]
            elif len(record) == 4 and record[0] == deletions.DELETION_RECORD_TAG:
                deletion_records.append(record)
            elif (parsed := Quota.from_record(record)) is not None:
                quota = parsed
            else:
                leases.restore(record)
        change = first_change[0] if first_change else None
        store.compact_revision = compact_revision
        store.compacted_deletions = (
            deletions.DeletionLog.from_records(deletion_records) if deletion_records else None
        )
        if compact_revision is not None and (change is None or change[0] > 1):
            store.skip_to(1)  # the first command of ``KvClient`` leaves revision 1 empty
        while change is not None:
            if allow_gaps and change[0] > store.revision + 1:
                store.commit()
                store.skip_to(change[0] - 1)
            _replay_change(store, change)
            change = next(records, None)
        store.commit()
        if size is not None:
            store.state_bytes = size
        if allow_gaps:
            store.skip_to(revision)
    except SnapshotDamaged:
        raise
    except (ValueError, TypeError) as error:
        raise SnapshotDamaged("the snapshot has records in an unknown format") from error
    if store.revision != revision:
        raise SnapshotDamaged(f"the snapshot ends at {store.revision} instead of {revision}")
    if any(store.live_version(key) is None for key in leases.lease_by_key):
        raise SnapshotDamaged("the snapshot attaches a missing key to a lease")
    return store, leases, quota


def _read_base_versions(
    records: Iterator[Any], table_records: list[Fields], first_change: list[Fields]
) -> Iterator[Version | EncodedBatch]:
    """Yield the versions up to the first change, and append the other records to the lists."""
    for record in records:
        if len(record) in _VERSION_FIELD_COUNTS:
            yield record
        elif len(record) in _CHANGE_FIELD_COUNTS:
            first_change.append(record)
            return
        elif len(record) == 4 and record[0] == _BATCH_RECORD_TAG:
            yield EncodedBatch(*unpackb(record[1]))
        else:
            table_records.append(record)


def _replay_change(store: MvccStore, change: Fields) -> None:
    revision, key, value, content_type, time, *lease = change
    if revision == store.revision + 2:
        store.commit()
    if revision != store.revision + 1 or (value is None and store.live_version(key) is None):
        raise SnapshotDamaged(f"the snapshot has a change out of order, at revision {revision}")
    store.stage_any_key(key, value, content_type, time, *lease)
