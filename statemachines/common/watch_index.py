"""An index of pending watches, which matches each change once instead of once per watch.

A pending watch is polled again, with the same query bytes, after applied batches. Scanning all
changes since its revision on every poll would cost O(changes * watches). Instead, each change is
matched once against a table of watched keys and prefixes, so polling an idle watch is one
dictionary lookup.

The index is a node-local cache, not replicated state. Dropping an entry only costs time.

Invariant: if a pending watch's ``touched_at`` is 0, the watch matches no change after its own
revision and up to ``WatchIndex.through``. Otherwise ``touched_at`` is the revision of the first
matching change.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

WAITING_MAX = 65_536
"""The maximum number of cached watches. The least recently polled one is evicted first."""


KeysAt = Callable[[int], Iterable[str]]
"""Returns the keys that were changed at a revision."""


class Interest:
    """A watched key or prefix, which is tracked until the first change that matches it."""

    __slots__ = ("exact", "pattern", "queries", "since", "touched_at")

    def __init__(self, pattern: str, exact: bool, since: int) -> None:
        self.since = since  # every change after this revision is matched against the pattern
        self.pattern = pattern
        self.exact = exact
        self.touched_at = 0  # the first revision that matched, or 0
        self.queries: dict[bytes, None] = {}  # the watches that share this interest

    @property
    def waiting(self) -> int:
        """The number of watches that share this interest."""
        return len(self.queries)


class Waiting(NamedTuple):
    """A pending watch: its watched keys or prefixes, and the last revision it has seen."""

    interests: tuple[Interest, ...]
    after: int

    @property
    def touched_at(self) -> int:
        """The first revision that matched any of the interests, or 0 if none has."""
        touched = 0
        for interest in self.interests:
            if interest.touched_at and (not touched or interest.touched_at < touched):
                touched = interest.touched_at
        return touched


class WatchIndex:
    """The pending watches on this node, indexed by watched key or prefix.

    Attributes:
        through: The last revision whose changes have been matched. It is a plain attribute because
            every write reads it. Only ``advance`` and ``pass_over`` change it.
        stirred: Whether any watch may have had a new event since ``take_any`` was last called.
    """

    def __init__(self, waiting_max: int = WAITING_MAX) -> None:
        self._waiting_max = waiting_max
        self._waiting: OrderedDict[bytes, Waiting] = OrderedDict()  # by query, in LRU order
        self._keys: dict[str, Interest] = {}  # unmatched interests, by key
        self._prefixes: dict[str, Interest] = {}  # unmatched interests, by prefix
        self._lengths: dict[int, int] = {}  # the number of those prefixes, by length
        self._ascending: tuple[int, ...] = ()  # the keys of _lengths, sorted
        self.through = 0
        self.stirred = True  # a new index has not seen the pending watches yet
        self._stirred_queries: dict[bytes, None] | None = None  # None stands for all
        self._all_polled_at = 0

    @property
    def patterns_count(self) -> int:
        """The number of watched keys and prefixes that have not changed."""
        return len(self._keys) + len(self._prefixes)

    def stir(self, query: bytes) -> None:
        """Note that a watch must be polled again."""
        self.stirred = True
        if self._stirred_queries is not None:
            self._stirred_queries[query] = None
            if len(self._stirred_queries) > self._waiting_max:  # ``take_queries`` is not in use
                self._stirred_queries = None

    def stir_all(self) -> None:
        """Note that every watch must be polled again."""
        self.stirred, self._stirred_queries = True, None

    def take_any(self, period: int) -> bool:
        """Return whether the caller must poll all watches now.

        That is also due every ``period`` revisions, so that idle ones get progress notifications.
        """
        if not self.stirred and self.through - self._all_polled_at < period:
            return False
        self.stirred, self._stirred_queries, self._all_polled_at = False, {}, self.through
        return True

    def take_queries(self, period: int) -> Collection[bytes] | None:
        """Like ``take_any``, but return the watches to poll, or None for all."""
        queries, self._stirred_queries, self.stirred = self._stirred_queries, {}, False
        if queries is not None and self.through - self._all_polled_at < period:
            return queries
        self._all_polled_at = self.through
        return None

    def advance(self, keys_at: KeysAt, through: int) -> None:
        """Match each new change up to revision ``through`` against the watched patterns."""
        if self._keys or self._prefixes:
            for revision in range(self.through + 1, through + 1):
                for key in keys_at(revision):
                    self._touch(key, revision)
        self.through = through

    def pass_over(self, through: int) -> None:
        """Advance to revision ``through``. The skipped revisions must contain no changes."""
        self.through = max(self.through, through)

    def find(self, query: bytes) -> Waiting | None:
        """Return the pending watch with exactly this query, or None."""
        waiting = self._waiting.get(query)
        if waiting is not None:
            self._waiting.move_to_end(query)
        return waiting

    def is_quiet(self, pattern: str | tuple[str, ...], exact: bool, after: int) -> bool:
        """Return whether the index proves that no change in ``(after, through]`` matched."""
        table = self._keys if exact else self._prefixes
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
        self._drop(query)
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        interests = tuple(self._join(query, each, exact) for each in dict.fromkeys(patterns))
        self._waiting[query] = Waiting(interests, after)
        if len(self._waiting) > self._waiting_max:
            self._drop(evicted := next(iter(self._waiting)))
            self.stir(evicted)

    def _join(self, query: bytes, pattern: str, exact: bool) -> Interest:
        """Return the interest for a key or prefix, and add a watch to it."""
        table = self._keys if exact else self._prefixes
        interest = table.get(pattern)
        if interest is None:
            interest = table[pattern] = Interest(pattern, exact, self.through)
            if not exact:
                self._count_length(len(pattern), 1)
        interest.queries[query] = None
        return interest

    def _touch(self, key: str, revision: int) -> None:
        interest = self._keys.pop(key, None)
        if interest is not None:
            self._match(interest, revision)
        for length in self._ascending:
            if length > len(key):
                break
            interest = self._prefixes.pop(key[:length], None)
            if interest is not None:
                self._match(interest, revision)
                self._count_length(length, -1)

    def _match(self, interest: Interest, revision: int) -> None:
        interest.touched_at = revision
        for query in interest.queries:
            self.stir(query)

    def _drop(self, query: bytes) -> None:
        waiting = self._waiting.pop(query, None)
        for interest in () if waiting is None else waiting.interests:
            del interest.queries[query]
            if interest.queries or interest.touched_at:
                continue
            if interest.exact:
                del self._keys[interest.pattern]
            else:
                del self._prefixes[interest.pattern]
                self._count_length(len(interest.pattern), -1)

    def _count_length(self, length: int, change: int) -> None:
        count = self._lengths.get(length, 0) + change
        if count:
            self._lengths[length] = count
        else:
            del self._lengths[length]
        if len(self._lengths) != len(self._ascending):
            self._ascending = tuple(sorted(self._lengths))
