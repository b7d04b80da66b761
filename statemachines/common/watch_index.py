"""An index of pending watches, which matches each change once instead of once per watch.

A pending watch is polled again, with the same query bytes, after applied batches. Scanning all
changes since its revision on every poll would cost O(changes * watches). Instead, each change is
matched once against a table of watched keys and prefixes, so polling an idle watch is one
dictionary lookup.

The index is a node-local cache, not replicated state. Dropping an entry only costs time. It is
not told when a watch ends, so it drops the watches that are no longer polled.

Invariant: if a pending watch's ``matched_at`` is 0, the watch matches no change after its own
revision and up to ``WatchIndex.through``. Otherwise ``matched_at`` is the revision of the first
matching change.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

PENDING_WATCHES_MAX = 65_536
"""The maximum number of cached watches. The least recently polled one is evicted first."""


ChangedKeysLookup = Callable[[int], Iterable[str]]
"""Returns the keys that were changed at a revision."""


class WatchedPattern:
    """A watched key or prefix, which is tracked until the first change that matches it."""

    __slots__ = ("exact", "matched_at", "pattern", "queries", "since")

    def __init__(self, pattern: str, exact: bool, since: int) -> None:
        self.since = since  # every change after this revision is matched against the pattern
        self.pattern = pattern
        self.exact = exact
        self.matched_at = 0  # the first revision that matched, or 0
        self.queries: dict[bytes, None] = {}  # the watches that share this pattern


class PendingWatch(NamedTuple):
    """A pending watch: its watched keys or prefixes, and the last revision it has seen."""

    watched_patterns: tuple[WatchedPattern, ...]
    after: int

    @property
    def matched_at(self) -> int:
        """The first revision that matched any of the patterns, or 0 if none has."""
        first_revision = 0
        for watched_pattern in self.watched_patterns:
            if watched_pattern.matched_at and (
                not first_revision or watched_pattern.matched_at < first_revision
            ):
                first_revision = watched_pattern.matched_at
        return first_revision


class WatchIndex:
    """The pending watches on this node, indexed by watched key or prefix.

    Attributes:
        through: The last revision whose changes have been matched. It is a plain attribute because
            every write reads it. Only ``advance`` and ``skip_to`` change it.
        dirty: Whether any watch may have had a new event since ``take_dirty_flag`` was last called.
    """

    def __init__(self, pending_max: int = PENDING_WATCHES_MAX) -> None:
        self._pending_max = pending_max
        self._pending: OrderedDict[bytes, PendingWatch] = OrderedDict()  # by query, in LRU order
        self._patterns_by_key: dict[str, WatchedPattern] = {}  # unmatched patterns, by key
        self._patterns_by_prefix: dict[str, WatchedPattern] = {}  # unmatched patterns, by prefix
        self._prefix_length_counts: dict[int, int] = {}  # the number of those prefixes, by length
        # The keys of _prefix_length_counts, sorted.
        self._sorted_prefix_lengths: tuple[int, ...] = ()
        self.through = 0
        self.dirty = True  # a new index has not seen the pending watches yet
        self._dirty_queries: dict[bytes, None] | None = None  # None stands for all
        self._last_full_poll_revision = 0
        self._last_sweep_revision = 0
        self._unpolled_queries: dict[bytes, None] = {}  # not polled since the last sweep

    @property
    def pattern_count(self) -> int:
        """The number of watched keys and prefixes that have not changed."""
        return len(self._patterns_by_key) + len(self._patterns_by_prefix)

    def mark_dirty(self, query: bytes) -> None:
        """Note that a watch must be polled again."""
        self.dirty = True
        if self._dirty_queries is not None:
            self._dirty_queries[query] = None
            if len(self._dirty_queries) > self._pending_max:  # ``take_dirty_queries`` is not in use
                self._dirty_queries = None

    def mark_all_dirty(self) -> None:
        """Note that every watch must be polled again."""
        self.dirty, self._dirty_queries = True, None

    def take_dirty_flag(self, period_revisions: int) -> bool:
        """Return whether the caller must poll all watches now.

        That is also due every ``period_revisions`` revisions, so that idle ones get progress
        notifications.
        """
        if self.through - self._last_sweep_revision >= period_revisions:
            self._drop_ended_watches()
        if not self.dirty and self.through - self._last_full_poll_revision < period_revisions:
            return False
        self.dirty, self._dirty_queries, self._last_full_poll_revision = False, {}, self.through
        return True

    def take_dirty_queries(self, period_revisions: int) -> Collection[bytes] | None:
        """Like ``take_dirty_flag``, but return the watches to poll, or None for all."""
        if self.through - self._last_sweep_revision >= period_revisions:
            self._drop_ended_watches()
        queries, self._dirty_queries, self.dirty = self._dirty_queries, {}, False
        if queries is not None and self.through - self._last_full_poll_revision < period_revisions:
            return queries
        self._last_full_poll_revision = self.through
        return None

    def _drop_ended_watches(self) -> None:
        """Drop the watches that were not polled since the last call, and have all others polled."""
        for query in list(self._unpolled_queries):
            self._drop_watch(query)
        self._unpolled_queries = dict.fromkeys(self._pending)
        self._last_sweep_revision = self.through
        self.mark_all_dirty()

    def advance(self, changed_keys_at: ChangedKeysLookup, through: int) -> None:
        """Match each new change up to revision ``through`` against the watched patterns."""
        if self._patterns_by_key or self._patterns_by_prefix:
            for revision in range(self.through + 1, through + 1):
                for key in changed_keys_at(revision):
                    self._match_key(key, revision)
        self.through = through

    def skip_to(self, through: int) -> None:
        """Advance to revision ``through``. The skipped revisions must contain no changes."""
        self.through = max(self.through, through)

    def find(self, query: bytes) -> PendingWatch | None:
        """Return the pending watch with exactly this query, or None."""
        watch = self._pending.get(query)
        if watch is not None:
            self._pending.move_to_end(query)
            if query in self._unpolled_queries:
                del self._unpolled_queries[query]
        return watch

    def is_unchanged(self, pattern: str | tuple[str, ...], exact: bool, after: int) -> bool:
        """Return whether the index proves that no change in ``(after, through]`` matched."""
        table = self._patterns_by_key if exact else self._patterns_by_prefix
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        return all(each in table and table[each].since <= after for each in patterns)

    def wait(self, query: bytes, pattern: str | tuple[str, ...], exact: bool, after: int) -> None:
        """Register a watch that found no change between ``after`` and ``self.through``.

        Args:
            query: The encoded watch query.
            pattern: A key, a prefix, or a tuple of prefixes.
            exact: Whether ``pattern`` is a key.
            after: The last revision that the watch has seen.
        """
        self._drop_watch(query)
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        watched_patterns = tuple(
            self._subscribe(query, each, exact) for each in dict.fromkeys(patterns)
        )
        self._pending[query] = PendingWatch(watched_patterns, after)
        if len(self._pending) > self._pending_max:
            self._drop_watch(evicted_query := next(iter(self._pending)))
            self.mark_dirty(evicted_query)

    def _subscribe(self, query: bytes, pattern: str, exact: bool) -> WatchedPattern:
        """Return the pattern for a key or prefix, and add a watch to it."""
        table = self._patterns_by_key if exact else self._patterns_by_prefix
        watched_pattern = table.get(pattern)
        if watched_pattern is None:
            watched_pattern = table[pattern] = WatchedPattern(pattern, exact, self.through)
            if not exact:
                self._adjust_prefix_length_count(len(pattern), 1)
        watched_pattern.queries[query] = None
        return watched_pattern

    def _match_key(self, key: str, revision: int) -> None:
        watched_pattern = self._patterns_by_key.pop(key, None)
        if watched_pattern is not None:
            self._record_match(watched_pattern, revision)
        for length in self._sorted_prefix_lengths:
            if length > len(key):
                break
            watched_pattern = self._patterns_by_prefix.pop(key[:length], None)
            if watched_pattern is not None:
                self._record_match(watched_pattern, revision)
                self._adjust_prefix_length_count(length, -1)

    def _record_match(self, watched_pattern: WatchedPattern, revision: int) -> None:
        watched_pattern.matched_at = revision
        for query in watched_pattern.queries:
            self.mark_dirty(query)

    def _drop_watch(self, query: bytes) -> None:
        watch = self._pending.pop(query, None)
        self._unpolled_queries.pop(query, None)
        for watched_pattern in () if watch is None else watch.watched_patterns:
            del watched_pattern.queries[query]
            if watched_pattern.queries or watched_pattern.matched_at:
                continue
            if watched_pattern.exact:
                del self._patterns_by_key[watched_pattern.pattern]
            else:
                del self._patterns_by_prefix[watched_pattern.pattern]
                self._adjust_prefix_length_count(len(watched_pattern.pattern), -1)

    def _adjust_prefix_length_count(self, length: int, delta: int) -> None:
        count = self._prefix_length_counts.get(length, 0) + delta
        if count:
            self._prefix_length_counts[length] = count
        else:
            del self._prefix_length_counts[length]
        if len(self._prefix_length_counts) != len(self._sorted_prefix_lengths):
            self._sorted_prefix_lengths = tuple(sorted(self._prefix_length_counts))
