"""The snapshot records of the configuration store.

A header is followed by the tables (quota, leases, deletions), all keys at the oldest revision, and
the later changes. A record's length identifies its kind. Below feature level 8, and until the first
command of ``KvClient``, a snapshot has only records that release 0.5.0 can read.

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
from statemachines.edge_config.leases import Leases
from statemachines.edge_config.mvcc import Capture, EncodedBatch, MvccStore, Version

_SNAPSHOT_NAME = "edge_config"
_SNAPSHOT_FORMAT = 1
_FLOOR_RECORD = "floor"
_SIZE_RECORD = "size"
_BATCH_RECORD = "batch"
_BATCH_KEYS = 256
_CHANGE_FIELDS = (5, 6)  # revision, key, value, content type, time, and an optional lease
_VERSION_FIELDS = (7, 8)


def snapshot_records(
    store: MvccStore, tables: Iterator[Fields], in_batches: bool
) -> Iterator[Fields | bytes]:
    """Capture the store now, and return an iterator over its records and those of ``tables``."""
    floor = () if store.floor is None else ((_FLOOR_RECORD, store.floor, None, None),)
    size = ((_SIZE_RECORD, store.state_bytes, None, None),) if in_batches else ()
    return _records(store.capture(), chain(floor, size, tables), in_batches)


def _records(
    capture: Capture, tables: Iterator[Fields], in_batches: bool
) -> Iterator[Fields | bytes]:
    retention = (capture.revision, capture.oldest, capture.keep_revisions)
    restore_revision = (capture.restore_revision,) if capture.restore_revision else ()
    yield (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT, *retention, *restore_revision)
    yield from tables
    for kind, run in groupby(capture.base(), lambda pair: type(pair[1])):
        while in_batches and kind is bytes and (batch := list(islice(run, _BATCH_KEYS))):
            yield _BATCH_RECORD, packb(list(zip(*batch, strict=True))), None, None
        yield from (version for _, version in run)
    for key, value, content_type, _, revision, _, *time_and_lease in capture.log():
        # The other fields of a version can be derived from the preceding changes.
        yield revision, key, value, content_type, *time_and_lease


def restore_state(records: Iterator[Fields], gaps: bool) -> tuple[MvccStore, Leases, Quota | None]:
    """Rebuild the state from snapshot records. ``gaps`` allows revisions without changes."""
    leases, quota, floor, size = Leases(), None, None, None
    deleted: list[Fields] = []
    try:
        name, format_id, revision, oldest, keep, *restore_revision = next(records, ())
        if (name, format_id) != (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT):
            raise SnapshotDamaged(f"not a snapshot of {_SNAPSHOT_NAME}, format {_SNAPSHOT_FORMAT}")
        tables: list[Fields] = []
        first_change: list[Fields] = []
        store = MvccStore(keep, oldest, _base(records, tables, first_change), *restore_revision)
        for record in tables:
            if not leases.is_record(record):
                raise SnapshotDamaged("the snapshot has records in an unknown format")
            if len(record) == 4 and record[0] == _FLOOR_RECORD:
                floor = record[1]
            elif len(record) == 4 and record[0] == _SIZE_RECORD:
                size = record[1]
            elif len(record) == 4 and record[0] == deletions.RECORD:
                deleted.append(record)
            elif (parsed := Quota.from_record(record)) is not None:
                quota = parsed
            else:
                leases.restore(record)
        change = first_change[0] if first_change else None
        store.floor = floor
        store.compacted_deletions = deletions.Deletions.from_records(deleted) if deleted else None
        if floor is not None and (change is None or change[0] > 1):
            store.skip_to(1)  # the first command of ``KvClient`` leaves revision 1 empty
        while change is not None:
            if gaps and change[0] > store.revision + 1:
                store.commit()
                store.skip_to(change[0] - 1)
            _replay(store, change)
            change = next(records, None)
        store.commit()
        if size is not None:
            store.state_bytes = size
        if gaps:
            store.skip_to(revision)
    except SnapshotDamaged:
        raise
    except (ValueError, TypeError) as error:
        raise SnapshotDamaged("the snapshot has records in an unknown format") from error
    if store.revision != revision:
        raise SnapshotDamaged(f"the snapshot ends at {store.revision} instead of {revision}")
    if any(store.live(key) is None for key in leases.lease_by_key):
        raise SnapshotDamaged("the snapshot attaches a missing key to a lease")
    return store, leases, quota


def _base(
    records: Iterator[Any], tables: list[Fields], first_change: list[Fields]
) -> Iterator[Version | EncodedBatch]:
    """Yield the versions up to the first change, and append the other records to the lists."""
    for record in records:
        if len(record) in _VERSION_FIELDS:
            yield record
        elif len(record) in _CHANGE_FIELDS:
            first_change.append(record)
            return
        elif len(record) == 4 and record[0] == _BATCH_RECORD:
            yield EncodedBatch(*unpackb(record[1]))
        else:
            tables.append(record)


def _replay(store: MvccStore, change: Fields) -> None:
    revision, key, value, content_type, time, *lease = change
    if revision == store.revision + 2:
        store.commit()
    if revision != store.revision + 1 or (value is None and store.live(key) is None):
        raise SnapshotDamaged(f"the snapshot has a change out of order, at revision {revision}")
    store.stage_any_key(key, value, content_type, time, *lease)
