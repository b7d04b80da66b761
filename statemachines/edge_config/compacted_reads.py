"""Watches and paged reads that continue at a compacted revision.

They can continue if this node has retained their changes (``reader_history``), or if their keys
have not changed (``deletions``). Each function returns a store for the ordinary scans. If neither
applies, that is the store itself, and the scan reports the compaction.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import islice, takewhile
from typing import Any, cast

from statemachines.common.reader_history import KeyPattern
from statemachines.edge_config.format import INTERNAL_MARKER, is_path
from statemachines.edge_config.mvcc import KEY, REVISION, Change, MvccStore, Version

KeyBounds = tuple[str, str | None]
"""The first key and the end of a range."""


def changes_from(
    store: MvccStore,
    patterns: Sequence[KeyPattern],
    first: int,
    keys_max: int,
    bounds: KeyBounds = ("", None),
) -> tuple[MvccStore, int]:
    """Pin a watch's changes from revision ``first`` on. Return where and from where to scan.

    Args:
        store: The store.
        patterns: Cover the watched keys.
        first: The first revision that the watch has not seen.
        keys_max: The number of keys that may be checked for changes.
        bounds: Narrows the patterns.
    """
    after, start = first - 1, first if first > store.oldest else store.oldest + 1
    for pattern in patterns:
        if after >= store.oldest:
            store.readers.pin(pattern, after)
            continue
        if (pin := store.readers.renew(pattern, after)) is not None:
            start = min(start, next(pin.revisions_after(after), start))
        elif not _is_unchanged(store, pattern, bounds, after, keys_max):
            return store, first
        store.readers.pin(pattern, store.oldest)
    return (store if start > store.oldest else _PinnedChangesView(store, after)), start


def store_at_revision(store: MvccStore, pattern: KeyPattern, revision: int) -> MvccStore:
    """Return a store in which to read the keys of ``pattern`` at ``revision``."""
    if revision >= store.oldest or (pin := store.readers.renew(pattern, revision)) is None:
        return store
    return _PinnedKeysView(store, revision, pin.revisions_after(revision))


def _is_unchanged(
    store: MvccStore, pattern: KeyPattern, bounds: KeyBounds, after: int, keys_max: int
) -> bool:
    """Return whether it is certain that no key of a range changed in ``(after, store.oldest]``."""
    (text, exact), (start, stop) = pattern, bounds

    def matches(key: str) -> bool:
        is_covered = key == text if exact else key.startswith(text)
        return is_covered and start <= key and (stop is None or key < stop)

    deletions = store.compacted_deletions
    if deletions is None or after < deletions.since or any(map(matches, deletions.after(after))):
        return False
    for count, key in enumerate(takewhile(matches, store.scan(max(text, start)))):
        version = store.version_at(key, store.oldest)
        if count >= keys_max or (version is not None and version[REVISION] > after):
            return False
    return True


class _StoreView(MvccStore):
    """A read-only view for one query, which shares the data of a store."""

    def __init__(self, store: MvccStore, oldest: int) -> None:
        self._store = store
        self.oldest = oldest
        self.non_path_keys = cast(set[str], _NonPathKeys())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)


class _JoinedLog:
    """The store's log and the retained revisions. Any other revision appears to be empty."""

    def __init__(self, store: MvccStore) -> None:
        self._current_log, self._retained_log = store.log, store.readers.log

    def get(self, revision: int, default: tuple[Change, ...] = ()) -> tuple[Change, ...]:
        return self._current_log.get(revision) or self._retained_log.get(revision, default)

    __getitem__ = get


class _NonPathKeys:
    """All keys that are not paths. The store's own set lacks those that it has dropped."""

    def __contains__(self, key: str) -> bool:
        return not is_path(key)


class _PinnedChangesView(_StoreView):
    """The changes of pinned keys after the revision ``oldest``."""

    def __init__(self, store: MvccStore, oldest: int) -> None:
        super().__init__(store, oldest)
        self.log = cast(dict[int, tuple[Change, ...]], _JoinedLog(store))
        self._change_index = {}

    def last_change_revision(self, pattern: str, exact: bool, keys_max: int) -> int:
        return max(self._store.oldest, self._store.last_change_revision(pattern, exact, keys_max))


class _PinnedKeysView(_StoreView):
    """The pinned keys at the revision ``oldest``, given the retained revisions after it."""

    def __init__(self, store: MvccStore, oldest: int, retained_revisions: Iterator[int]) -> None:
        super().__init__(store, oldest)
        self._base_versions: dict[str, Version | None] = {}
        for revision in retained_revisions:
            for version, previous in store.readers.log[revision]:
                self._base_versions.setdefault(version[KEY], previous)
        self._dropped_keys = sorted(key for key in self._base_versions if key not in store.latest)
        tombstones: dict[str, Version | bytes] = {
            key: (key, None, "", 0, store.oldest, 0, 0) for key in self._dropped_keys
        }
        self.latest = cast(dict[str, Version | bytes], ChainMap(store.latest, tombstones))

    def previous(self, version: Version) -> Version | None:
        key = version[KEY]
        return (
            self._base_versions[key]
            if key in self._base_versions
            else self._store.previous(version)
        )

    def scan(self, start: str) -> Iterator[str]:
        return merge(self._store.scan(start), (key for key in self._dropped_keys if key >= start))

    def scan_internal(self, start: str) -> Iterator[str]:
        dropped = (key for key in self._dropped_keys if key >= start and INTERNAL_MARKER in key)
        return merge(self._store.scan_internal(start), dropped)

    def keys_between(self, start: str, stop: str | None, count: int) -> list[str]:
        keys = takewhile(lambda key: stop is None or key < stop, self.scan(start))
        return list(islice(keys, count))
