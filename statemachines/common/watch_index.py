"""Which waiting watches have something new, found once per change instead of once per watch.

A watch that found nothing is asked again, with the same bytes, after every applied batch. Looking
each time through all changes since its revision would cost (changes x watches). Here every change
is looked at once against a table of the watched keys and prefixes, so that asking a quiet watch
again is one dictionary lookup.

It owns what this node remembers about waiting watches: a cache, no part of the replicated state.
Forgetting any of it costs time only. It guards one claim: a waiting watch whose interest is
untouched had no matching change between its revision and ``through``; else ``touched_at`` is the
revision of the first.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import NamedTuple

WAITING_MAX = 65_536
"""Watches remembered; the one not asked about for longest is forgotten first."""


KeysAt = Callable[[int], Iterable[str]]
"""Returns what the change at a revision touched."""


class Interest:
    """One key or prefix that somebody waits for, until the first change that touches it."""

    __slots__ = ("exact", "pattern", "since", "touched_at", "waiting")

    def __init__(self, pattern: str, exact: bool, since: int) -> None:
        self.since = since  # every change after this revision is held against it
        self.pattern = pattern
        self.exact = exact
        self.touched_at = 0  # the first revision that touched it; 0: none yet
        self.waiting = 0  # watches that share it


class Waiting(NamedTuple):
    """A watch that found nothing: what it waits for, and the revision it knows."""

    interests: tuple[Interest, ...]
    after: int

    @property
    def touched_at(self) -> int:
        """The first revision that touched any of it; 0 if none has."""
        touched = 0
        for interest in self.interests:
            if interest.touched_at and (not touched or interest.touched_at < touched):
                touched = interest.touched_at
        return touched


class WatchIndex:
    """The watches that wait on this node, by what they wait for.

    Attributes:
        through: Changes up to this revision have been looked at. Read with every write and so a
            plain attribute; only ``advance`` and ``pass_over`` move it.
        stirred: Whether some watch may be answered otherwise than before. Assign False to it before
            all are asked.
    """

    def __init__(self, waiting_max: int = WAITING_MAX) -> None:
        self._waiting_max = waiting_max
        self._waiting: OrderedDict[bytes, Waiting] = OrderedDict()  # by query, last asked last
        self._keys: dict[str, Interest] = {}  # untouched interests in one key
        self._prefixes: dict[str, Interest] = {}  # untouched interests in a prefix
        self._lengths: dict[int, int] = {}  # how many of those prefixes have which length
        self._ascending: tuple[int, ...] = ()  # the keys of _lengths, sorted
        self.through = 0
        self.stirred = True  # nothing is known of those that wait

    def advance(self, keys_at: KeysAt, through: int) -> None:
        """Look at the changes up to revision ``through``, each once."""
        if self._keys or self._prefixes:
            for revision in range(self.through + 1, through + 1):
                for key in keys_at(revision):
                    self._touch(key, revision)
        self.through = through

    def pass_over(self, through: int) -> None:
        """Take note that nothing changed after what was looked at last and ``through``."""
        self.through = max(self.through, through)

    def find(self, query: bytes) -> Waiting | None:
        """Return what is known of a watch that waits with exactly these bytes, if anything."""
        waiting = self._waiting.get(query)
        if waiting is not None:
            self._waiting.move_to_end(query)
        return waiting

    def is_quiet(self, pattern: str | tuple[str, ...], exact: bool, after: int) -> bool:
        """Whether other watches show that nothing touched it between ``after`` and ``through``."""
        table = self._keys if exact else self._prefixes
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        return all(each in table and table[each].since <= after for each in patterns)

    def wait(self, query: bytes, pattern: str | tuple[str, ...], exact: bool, after: int) -> None:
        """Remember a watch that found nothing between ``after`` and ``through``.

        Args:
            query: The watch.
            pattern: A key if ``exact``; else a prefix, or several.
            exact: See there.
            after: The revision that it knows.
        """
        self._drop(query)
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        self._waiting[query] = Waiting(tuple(self._join(each, exact) for each in patterns), after)
        if len(self._waiting) > self._waiting_max:
            self._drop(next(iter(self._waiting)))
            self.stirred = True

    def _join(self, pattern: str, exact: bool) -> Interest:
        """Return the interest in one key or prefix, with one more that waits."""
        table = self._keys if exact else self._prefixes
        interest = table.get(pattern)
        if interest is None:
            interest = table[pattern] = Interest(pattern, exact, self.through)
            if not exact:
                self._count_length(len(pattern), 1)
        interest.waiting += 1
        return interest

    def _touch(self, key: str, revision: int) -> None:
        interest = self._keys.pop(key, None)
        if interest is not None:
            interest.touched_at = revision
            self.stirred = True
        for length in self._ascending:
            if length > len(key):
                break
            interest = self._prefixes.pop(key[:length], None)
            if interest is not None:
                interest.touched_at = revision
                self.stirred = True
                self._count_length(length, -1)

    def _drop(self, query: bytes) -> None:
        waiting = self._waiting.pop(query, None)
        for interest in () if waiting is None else waiting.interests:
            interest.waiting -= 1
            if interest.waiting or interest.touched_at:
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
