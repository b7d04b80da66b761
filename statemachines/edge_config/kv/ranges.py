"""Range reads: scanning at a revision, filtering, sorting and paging."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import itemgetter

from statemachines.common.fields import Fields
from statemachines.edge_config import format as form
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.requests import RangeOp, Span, span_of
from statemachines.edge_config.kv.types import SortOrder, SortTarget
from statemachines.edge_config.leases import Leases
from statemachines.edge_config.mvcc import (
    CREATED,
    KEY,
    REVISION,
    VALUE,
    VERSION,
    MvccStore,
    Version,
    recorded_lease,
)
from statemachines.edge_config.paging import ITEM_BYTES

Row = tuple[str, bytes, int, int, int, int]
"""A version in a response: key, value, created, revision, version and lease."""

STEP_BYTES = 4096
"""Comparing this many bytes of values counts as one step."""

_SORTED_BY = (0, 4, 2, 3, 1)  # the index in a row of each ``SortTarget``


class Reader:
    """Reads the store for one request.

    Attributes:
        steps: The number of versions read so far. It depends only on replicated state.
    """

    def __init__(self, store: MvccStore, leases: Leases) -> None:
        self.store = store
        self.leases = leases
        self.steps = 0

    def check_revision(self, revision: int) -> None:
        """Validate a revision to read at. 0 or less is the current revision."""
        if revision > max(self.store.revision, 1):
            raise form.future_revision(revision, self.store.revision)
        if 0 < revision < (oldest := oldest_readable(self.store)):
            raise form.compacted(revision, oldest, self.store.begins)

    def scan(self, span: Span, revision: int = 0) -> Iterator[tuple[str, Version | None]]:
        """Yield each retained key of a span with its version, or None if it does not exist."""
        store, (start, stop) = self.store, span
        latest, revision = store.latest, revision if revision > 0 else store.revision
        for key in (start,) if stop == start + "\0" else store.scan(start):
            if stop is not None and key >= stop:
                return
            self.steps += 1
            version = latest.get(key)
            while version is not None and version[REVISION] > revision:
                self.steps += 1
                version = store.before(version)
            yield key, None if version is None or version[VALUE] is None else version

    def row(self, version: Version) -> Row:
        """Return the row of a version. That of a deletion has the version number 0."""
        key, lease = version[KEY], recorded_lease(version)
        if not lease and key in self.leases.lease_of and self.store.latest[key] is version:
            lease = self.leases.lease_of[key]  # written before the store began to record leases
        value = version[VALUE] or b""
        return key, value, version[CREATED], version[REVISION], version[VERSION], lease


def oldest_readable(store: MvccStore) -> int:
    """Return the lowest revision at which a range can be read."""
    return max(store.oldest, store.floor or 0)


def row_bytes(row: Row) -> int:
    """Return an upper bound on the encoded size of a row."""
    return text_bytes(row[0]) + len(row[1]) + ITEM_BYTES


def text_bytes(text: str) -> int:
    """Return the size of a text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode())


def passes(read: RangeOp, created: int, revision: int) -> bool:
    """Return whether a version with these revisions passes the filters of a range."""
    return not (
        revision < read.min_mod_revision
        or created < read.min_create_revision
        or revision > read.max_mod_revision != 0
        or created > read.max_create_revision != 0
    )


def is_in_key_order(read: RangeOp) -> bool:
    """Return whether a range returns its keys in the order of the index."""
    return read.sort_target == SortTarget.KEY and read.sort_order != SortOrder.DESCEND


def arranged(read: RangeOp, rows: list[Row]) -> list[Row]:
    """Sort and limit rows as a range asks, and drop the values if it asks only for keys."""
    if not is_in_key_order(read):
        field = itemgetter(_SORTED_BY[read.sort_target])
        rows = sorted(rows, key=field, reverse=read.sort_order == SortOrder.DESCEND)
    if read.limit > 0:
        rows = rows[: read.limit]
    return [(row[0], b"", *row[2:]) for row in rows] if read.keys_only else rows


def sorting_steps(read: RangeOp, rows: Sequence[Row]) -> int:
    """Return the steps that sorting adds. Each value takes part in about ten comparisons."""
    if read.sort_target != SortTarget.VALUE:
        return 0
    return sum(len(row[1]) for row in rows) * 10 // STEP_BYTES


def page(reader: Reader, read: RangeOp, with_rows: bool, limits: EdgeConfigLimits) -> Fields:
    """Scan the beginning of a range, and return the fields of a PAGE response.

    The rows are the first ``read.limit`` matches among the scanned keys, in the requested order.
    The client merges the pages.
    """
    reader.check_revision(read.revision)
    if with_rows and read.limit > 0 and not is_in_key_order(read):
        # The limit usually discards most rows, so first try to scan without counting their size.
        rows, *rest = _page(reader, read, with_rows, limits.scan_max, None)
        if sum(map(row_bytes, rows)) <= limits.answer_bytes_max:
            return reader.store.revision, rows, *rest
    fields = _page(reader, read, with_rows, limits.scan_max, limits.answer_bytes_max)
    return reader.store.revision, *fields


def _page(
    reader: Reader, read: RangeOp, with_rows: bool, steps_max: int, bytes_max: int | None
) -> tuple[list[Row], int, int, str | None]:
    rows: list[Row] = []
    rows_max = read.limit if read.limit > 0 and is_in_key_order(read) else form.COUNT_MAX
    count = matches = size = reader.steps = 0
    is_full = False
    for key, version in reader.scan(span_of(read.key, read.end), read.revision):
        if is_full:
            return arranged(read, rows), count, matches, key
        if version is not None:
            count += 1
            if passes(read, version[CREATED], version[REVISION]):
                matches += 1
                if with_rows and matches <= rows_max:
                    rows.append(row := reader.row(version))
                    size += row_bytes(row) - (len(row[1]) if read.keys_only else 0)
                    reader.steps += sorting_steps(read, (row,))
        is_full = reader.steps >= steps_max or (bytes_max is not None and size >= bytes_max)
    return arranged(read, rows), count, matches, None


def check_compaction(store: MvccStore, revision: int) -> None:
    """Validate a compaction, which must advance beyond the previous one."""
    oldest = max(store.oldest, 0 if store.floor is None else store.floor + 1)
    if revision < oldest:
        raise form.compacted(max(revision, 0), oldest_readable(store), store.begins)
    if revision > max(store.revision, 1):
        raise form.future_revision(revision, store.revision)
