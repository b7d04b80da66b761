"""The events in a span of keys, with their previous values, paged within a revision."""

from __future__ import annotations

from typing import NamedTuple, cast

from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.ranges import RangeReader, Row, row_size, utf8_size
from statemachines.edge_config.kv.requests import Span
from statemachines.edge_config.mvcc import KEY, REVISION, VALUE, Change
from statemachines.edge_config.paging import ITEM_OVERHEAD_BYTES

INLINE_VALUE_BYTES_MAX = 16 * 1024
"""BRIEF_CHANGES omits the values of an event if either of them is larger than this."""

EventRows = tuple[Row, Row | None]


class ChangesPage(NamedTuple):
    """The fields of a CHANGES response; see ``kv.requests``."""

    revision: int
    through: int
    events: list[EventRows]
    skip: int


def read_changes(
    reader: RangeReader,
    span: Span,
    first: int,
    skip: int,
    limits: EdgeConfigLimits,
    omit_large_values: bool,
) -> ChangesPage:
    """Return events from revision ``first`` on, without the first ``skip`` of that revision.

    A page ends inside a revision only if it has no events of an earlier one.
    """
    store, (start, stop) = reader.store, span
    if first <= store.oldest:
        raise fmt.compacted_error(first - 1, store.oldest, store.restore_revision)
    events: list[EventRows] = []
    size = steps = 0
    for revision in range(first, store.revision + 1):
        if steps >= limits.scan_max:
            return ChangesPage(store.revision, revision - 1, events, 0)
        entries, earlier_event_count = store.log[revision], len(events)
        steps += len(entries) or 1
        matches = [c for c in entries if start <= c[0][KEY] and (stop is None or c[0][KEY] < stop)]
        for sent_count, change in enumerate(matches[skip:], skip):
            if size >= limits.answer_bytes_max:
                if earlier_event_count:
                    return ChangesPage(
                        store.revision, revision - 1, events[:earlier_event_count], 0
                    )
                return ChangesPage(store.revision, revision - 1, events, sent_count)
            event = _to_event_rows(reader, change)
            if omit_large_values and any(
                row and len(row[1]) > INLINE_VALUE_BYTES_MAX for row in event
            ):
                key, _, *metadata = event[0]
                events.append((cast(Row, (key, None, *metadata)), None))
                size += ITEM_OVERHEAD_BYTES + utf8_size(key)
                continue
            events.append(event)
            size += row_size(event[0]) + (row_size(event[1]) if event[1] else 0)
        skip = 0
    return ChangesPage(store.revision, max(store.revision, first - 1), events, 0)


def _to_event_rows(reader: RangeReader, change: Change) -> EventRows:
    version, before = change
    if before is not None and before[REVISION] == version[REVISION]:
        before = reader.store.previous(version)  # the previous value is that of the last revision
    previous = None if before is None or before[VALUE] is None else reader.row(before)
    return reader.row(version), previous


def watched_pattern(span: Span) -> tuple[str, bool]:
    """Return the key or the longest prefix that covers a span, and whether it is a key."""
    start, stop = span
    if stop is None:
        return "", False
    if stop == start + "\0":
        return start, True
    return common_prefix(start, stop), False


def common_prefix(start: str, stop: str) -> str:
    """Return a prefix of every key in ``[start, stop)``. For the span of a prefix, that prefix."""
    mismatches = (index for index, (a, b) in enumerate(zip(start, stop, strict=False)) if a != b)
    length = next(mismatches, min(len(start), len(stop)))
    if length < len(start) and len(stop) == length + 1 and ord(stop[-1]) == ord(start[length]) + 1:
        length += 1
    return start[:length]
