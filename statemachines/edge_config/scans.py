"""The scans behind listings and watches, and what each request format sees of their results."""

from __future__ import annotations

from itertools import takewhile
from typing import Final, cast

from statemachines.common.fields import Fields
from statemachines.common.watch_index import WatchIndex
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import (
    FORMAT,
    FORMAT_ANY_KEY,
    FORMAT_WITH_LEASES,
    EdgeConfigLimits,
)
from statemachines.edge_config.mvcc import KEY, MvccStore, Version
from statemachines.edge_config.paging import ResponseBudget, exceeds_response_limit, version_size

ITEM_FIELD_COUNTS: Final = {FORMAT: 7, FORMAT_ANY_KEY: 7, FORMAT_WITH_LEASES: 8}
"""The greatest number of fields in an item, by the format of the request."""


def to_item(version: Fields | None, format_id: int = FORMAT) -> Fields | None:
    """Return a version as an item of a response to a request in the format ``format_id``."""
    return version and version[: ITEM_FIELD_COUNTS[format_id]]


def summary_fields(version: Version) -> Fields:
    """Return a version for a keys-only response, with the value replaced by its size."""
    key, value, *rest = version[:7]
    return key, len(value or b""), *rest


def is_key_hidden(store: MvccStore, key: str, limits: EdgeConfigLimits) -> bool:
    """Return whether format 1 hides a key."""
    return key in store.non_path_keys and not fmt.is_path(key, limits)


def scan_keys(
    store: MvccStore, limits: EdgeConfigLimits, fields: Fields, revision: int, for_edge: bool
) -> tuple[list[Fields | None], str | None]:
    """Return the items and the next key for a validated RANGE or INTERNAL_RANGE query."""
    format_id, kind, prefix, start, stop, limit, _, keys_only = fields
    non_path_keys = store.non_path_keys
    budget = ResponseBudget(limits, limit)
    items: list[Fields | None] = []
    field_count = ITEM_FIELD_COUNTS[format_id]
    scan = store.scan_internal if kind == fmt.INTERNAL_RANGE else store.scan
    for key in scan(max(start, prefix)):
        if not key.startswith(prefix) or (stop is not None and key >= stop):
            break
        if for_edge and prefix == fmt.SCHEMAS_KEY and not fmt.in_scope(key, (prefix,)):
            continue
        version = store.version_at(key, revision)
        key_size = 0  # the item limit already bounds a page of paths
        if key in non_path_keys:
            key_size = len(key)
            if format_id == FORMAT and is_key_hidden(store, key, limits):
                version = None
        size = None if version is None else key_size if keys_only else version_size(version)
        if not budget.reserve(size):
            is_valid = format_id != FORMAT or key not in non_path_keys
            return items, key if is_valid else fmt.listing_resume_key(key, limits)
        if version is not None:
            items.append(summary_fields(version) if keys_only else version[:field_count])
    return items, None


def scan_changes(
    store: MvccStore,
    watches: WatchIndex,
    limits: EdgeConfigLimits,
    fields: Fields,
    pattern: str | tuple[str, ...],
    exact: bool,
    first: int,
) -> Fields:
    """Scan from revision ``first`` on. Return the last revision scanned, and the changes.

    The scan stops when the changes fill one response. If that is inside a revision, the
    ``skip`` of the next request follows.
    """
    if first <= store.oldest:
        raise fmt.compacted_error(first - 1, store.oldest, store.restore_revision)
    end = min(store.revision, first - 1 + limits.scan_max)
    if watches.is_unchanged(pattern, exact, first - 1):
        # Skip the scan: many edges poll repeatedly, and each poll would otherwise scan the
        # changes of all other edges.
        return end, []
    # For the same reason, stop at the last matching change if that is cheap to find.
    patterns = (pattern,) if type(pattern) is str else pattern
    last = max([0, *[store.last_change_revision(each, exact, end - first) for each in patterns]])
    budget = ResponseBudget(limits, limits.answer_items_max)
    is_edge_query = fields[1] == fmt.CHANGES_SINCE
    (skip,) = fields[4 if is_edge_query else 5 :] or (0,)
    events: list[Fields | None] = []
    through = first - 1
    for revision in range(first, last + 1):
        matches = _matching_changes(store, limits, fields[0], pattern, exact, revision)
        if (
            matches[1:]
            and not events
            and (skip or exceeds_response_limit(matches, for_edge=is_edge_query))
        ):
            if fields[0] == FORMAT:
                raise fmt.compacted_error(revision - 1, revision)
            part = list(takewhile(lambda each: budget.reserve(version_size(each)), matches[skip:]))
            skip += len(part)
            return (revision - 1, part, skip) if skip < len(matches) else (revision, part)
        if not budget.reserve(sum(map(version_size, matches)) if matches else None, len(matches)):
            return through, events
        events.extend(matches)
        through, skip = revision, 0
    return end, events


def _matching_changes(
    store: MvccStore,
    limits: EdgeConfigLimits,
    format_id: int,
    pattern: str | tuple[str, ...],
    exact: bool,
    revision: int,
) -> list[Version]:
    """Return the items of one revision that match a pattern, in the format ``format_id``."""
    if exact:
        assert isinstance(pattern, str)
        change = store.find_change(revision, pattern)
        matches = [] if change is None else [change[0]]
    else:
        matches = [new for new, _ in store.log[revision] if new[KEY].startswith(pattern)]
        if matches and not isinstance(pattern, str) and fmt.SCHEMAS_KEY in pattern:
            matches = [new for new in matches if fmt.in_scope(new[KEY], pattern)]
    if not matches:
        return matches
    if format_id == FORMAT and store.non_path_keys:
        matches = [new for new in matches if not is_key_hidden(store, new[KEY], limits)]
    # Clients expect one change per key and revision, so a deletion replaces an earlier write.
    items_by_key = {new[KEY]: new[: ITEM_FIELD_COUNTS[format_id]] for new in matches}
    return cast(list[Version], list(items_by_key.values()))
