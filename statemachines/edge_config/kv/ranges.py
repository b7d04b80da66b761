"""Range reads: scanning at a revision, filtering, sorting and paging."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import cast

from statemachines.common.fields import Fields
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.enums import SortOrder, SortTarget
from statemachines.edge_config.kv.requests import RangeOp, Span, to_span
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.mvcc import (
    CREATE_REVISION,
    KEY,
    REVISION,
    VALUE,
    VERSION,
    MvccStore,
    Version,
    decode_version,
    recorded_lease,
)
from statemachines.edge_config.paging import ITEM_OVERHEAD_BYTES

Row = tuple[str, bytes, int, int, int, int]
"""A version in a response: key, value, created, revision, version and lease."""

COMPARED_BYTES_PER_STEP = 4096
"""Comparing this many bytes of values counts as one step."""

_STEPS_PER_REWIND = 2  # finding the previous version of a key
_KEYS_PER_CHUNK = 512

# The index of each ``SortTarget``.
_ROW_SORT_FIELDS = (0, 4, 2, 3, 1)
_VERSION_SORT_FIELDS = (KEY, VERSION, CREATE_REVISION, REVISION, VALUE)


class RangeReader:
    """Reads the store for one request.

    Attributes:
        steps: The work so far, about one for each version read. A command may fail because of it,
            so it must depend only on replicated state.
    """

    def __init__(self, store: MvccStore, leases: LeaseTable) -> None:
        self.store = store
        self.leases = leases
        self.steps = 0

    def check_revision(self, revision: int) -> None:
        """Validate a revision to read at. 0 or less is the current revision."""
        if revision > max(self.store.revision, 1):
            raise fmt.future_revision_error(revision, self.store.revision)
        if 0 < revision < (oldest := oldest_readable_revision(self.store)):
            raise fmt.compacted_error(revision, oldest, self.store.restore_revision)

    def scan(
        self, span: Span, revision: int = 0, chunk_size: int = _KEYS_PER_CHUNK
    ) -> Iterator[tuple[list[Version], str | None]]:
        """Yield the versions that exist in a span, in chunks, each with the key that follows it."""
        store, (start, stop) = self.store, span
        next_key: str | None = start
        while next_key is not None:
            if stop == start + "\0":
                keys = [start] if start in store.latest else []
            else:
                keys = store.keys_between(next_key, stop, chunk_size + 1)
            next_key = keys.pop() if len(keys) > chunk_size else None
            self.steps += len(keys)
            versions: Iterable[Version] = map(decode_version, map(store.latest.__getitem__, keys))
            if 0 < revision < store.revision:
                versions = self._rewind_versions(versions, revision)
            yield [each for each in versions if each[VALUE] is not None], next_key

    def _rewind_versions(self, versions: Iterable[Version], revision: int) -> Iterator[Version]:
        version: Version | None
        for version in versions:
            while version is not None and version[REVISION] > revision:
                self.steps += _STEPS_PER_REWIND
                version = self.store.previous(version)
            if version is not None:
                yield version

    def lease(self, version: Version) -> int:
        """Return the lease of a version, or 0."""
        key, lease = version[KEY], recorded_lease(version)
        if (
            not lease
            and key in self.leases.lease_by_key
            and self.store.newest_version(key) == version
        ):
            return self.leases.lease_by_key[key]  # written before the store began to record leases
        return lease

    def row(self, version: Version) -> Row:
        """Return the row of a version. That of a deletion has the version number 0."""
        metadata = (
            version[CREATE_REVISION],
            version[REVISION],
            version[VERSION],
            self.lease(version),
        )
        return version[KEY], version[VALUE] or b"", *metadata

    def rows(self, read: RangeOp, versions: list[Version]) -> list[Row]:
        """Sort and limit versions as a range asks, and return their rows."""
        rows = map(self.row, _sort_and_limit(read, versions, _VERSION_SORT_FIELDS))
        return _strip_values(rows) if read.keys_only else list(rows)


def oldest_readable_revision(store: MvccStore) -> int:
    """Return the lowest revision at which a range can be read."""
    return max(store.oldest, store.compact_revision or 0)


def row_size(row: Row) -> int:
    """Return an upper bound on the encoded size of a row."""
    return utf8_size(row[0]) + len(row[1]) + ITEM_OVERHEAD_BYTES


def utf8_size(text: str) -> int:
    """Return the size of a text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode())


def filter_versions(read: RangeOp, versions: list[Version]) -> list[Version]:
    """Return the versions that pass the filters of a range."""
    for field, minimum, maximum in (
        (REVISION, read.min_mod_revision, read.max_mod_revision or fmt.COUNT_MAX),
        (CREATE_REVISION, read.min_create_revision, read.max_create_revision or fmt.COUNT_MAX),
    ):
        if minimum or maximum != fmt.COUNT_MAX:
            versions = [each for each in versions if minimum <= cast(int, each[field]) <= maximum]
    return versions


def is_in_key_order(read: RangeOp) -> bool:
    """Return whether a range returns its keys in the order of the index."""
    return read.sort_target == SortTarget.KEY and read.sort_order != SortOrder.DESCEND


def merge_rows(read: RangeOp, rows: list[Row]) -> list[Row]:
    """Sort and limit the rows of consecutive pages, and drop their values if the range asks to."""
    rows = _sort_and_limit(read, rows, _ROW_SORT_FIELDS)
    return _strip_values(rows) if read.keys_only else rows


def _sort_and_limit[Item: (Row, Version)](
    read: RangeOp, items: list[Item], sort_fields: Sequence[int]
) -> list[Item]:
    if not is_in_key_order(read):
        field = itemgetter(sort_fields[read.sort_target])
        items = sorted(items, key=field, reverse=read.sort_order == SortOrder.DESCEND)
    return items[: read.limit] if read.limit > 0 else items


def _strip_values(rows: Iterable[Row]) -> list[Row]:
    return [(row[0], b"", *row[2:]) for row in rows]


def sort_cost(read: RangeOp, versions: Sequence[Version]) -> int:
    """Return the steps that sorting adds. Each value takes part in about ten comparisons."""
    if is_in_key_order(read):
        return 0
    compared_versions = versions if read.sort_target == SortTarget.VALUE else ()
    return (
        len(versions)
        + sum(len(each[VALUE] or b"") for each in compared_versions) * 10 // COMPARED_BYTES_PER_STEP
    )


def read_page(
    reader: RangeReader, read: RangeOp, include_rows: bool, limits: EdgeConfigLimits
) -> Fields:
    """Scan the beginning of a range, and return the fields of a PAGE response.

    The rows are the first ``read.limit`` matches among the scanned keys, in the requested order.
    The client merges the pages.
    """
    reader.check_revision(read.revision)
    if include_rows and read.limit > 0 and not is_in_key_order(read):
        # The limit usually discards most rows, so first try to scan without counting their size.
        rows, *rest = _scan_page(reader, read, include_rows, limits.scan_max, None)
        if sum(map(row_size, rows)) <= limits.answer_bytes_max:
            return reader.store.revision, rows, *rest
    fields = _scan_page(reader, read, include_rows, limits.scan_max, limits.answer_bytes_max)
    return reader.store.revision, *fields


def _scan_page(
    reader: RangeReader, read: RangeOp, include_rows: bool, steps_max: int, bytes_max: int | None
) -> tuple[list[Row], int, int, str | None]:
    results: list[Version] = []
    results_max = read.limit if read.limit > 0 and is_in_key_order(read) else fmt.COUNT_MAX
    count = matches = size = reader.steps = 0
    span = to_span(read.key, read.end)
    for versions, next_key in reader.scan(span, read.revision, min(_KEYS_PER_CHUNK, steps_max)):
        matching_versions = filter_versions(read, versions)
        selected_versions = matching_versions[: results_max - len(results)] if include_rows else []
        for index, version in enumerate(() if bytes_max is None else selected_versions):
            key = version[KEY]
            if bytes_max is not None and size >= bytes_max:
                count += bisect_left(versions, key, key=itemgetter(KEY))
                return (
                    reader.rows(read, results + selected_versions[:index]),
                    count,
                    matches + index,
                    key,
                )
            size += ITEM_OVERHEAD_BYTES + utf8_size(key)
            size += 0 if read.keys_only else len(version[VALUE] or b"")
        results += selected_versions
        count, matches = count + len(versions), matches + len(matching_versions)
        reader.steps += sort_cost(read, selected_versions)
        if reader.steps >= steps_max:
            return reader.rows(read, results), count, matches, next_key
    return reader.rows(read, results), count, matches, None


def check_compaction(store: MvccStore, revision: int) -> None:
    """Validate a compaction, which must advance beyond the previous one."""
    oldest = max(store.oldest, 0 if store.compact_revision is None else store.compact_revision + 1)
    if revision < oldest:
        raise fmt.compacted_error(
            max(revision, 0), oldest_readable_revision(store), store.restore_revision
        )
    if revision > max(store.revision, 1):
        raise fmt.future_revision_error(revision, store.revision)
