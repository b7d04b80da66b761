"""Watched key ranges, and an index that finds the ranges containing a key."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

UNBOUNDED_END: Final = b"\0"
"""The ``end`` of a range that has no upper bound. It is also the lowest key."""

PREFIX_DEPTH_MAX: Final = 16
"""The number of parent prefixes that are considered, since each may cost a query."""


class KeyRange(NamedTuple):
    """Keys in etcd's notation: ``key`` alone if ``end`` is empty, else ``[key, end)``."""

    key: bytes
    end: bytes

    @classmethod
    def from_prefix(cls, prefix: bytes) -> KeyRange:
        """Return the range of all keys that start with ``prefix``."""
        stem = prefix.rstrip(b"\xff")
        end = stem[:-1] + bytes([stem[-1] + 1]) if stem else UNBOUNDED_END
        return cls(prefix or UNBOUNDED_END, end)

    @property
    def is_empty(self) -> bool:
        """Whether no key can be in the range."""
        return self.end not in (b"", UNBOUNDED_END) and self.end <= self.key

    def contains(self, key: bytes) -> bool:
        """Return whether ``key`` is in the range."""
        if not self.end:
            return key == self.key
        return self.key <= key and (self.end == UNBOUNDED_END or key < self.end)

    def enclosing_prefix_ranges(self) -> Iterator[KeyRange]:
        """Yield the ranges of the paths that contain this range, widest first."""
        length = 0
        for _ in range(PREFIX_DEPTH_MAX):
            parent = KeyRange.from_prefix(self.key[:length])
            is_subrange = self.end != UNBOUNDED_END and self.end <= parent.end
            if not (is_subrange or parent.end == UNBOUNDED_END):
                return
            yield parent
            length = self.key.find(b"/", length) + 1
            if not length:
                return


class RangeIndex[T]:
    """Items by key range. A lookup does not visit single keys or prefixes that do not match."""

    def __init__(self) -> None:
        self._items: dict[KeyRange, dict[T, None]] = {}
        self._prefixes: dict[bytes, KeyRange] = {}
        self._prefix_lengths: Counter[int] = Counter()  # the number of those prefixes, by length
        self._non_prefix_ranges: dict[KeyRange, None] = {}  # neither a single key nor a prefix

    def __iter__(self) -> Iterator[tuple[KeyRange, T]]:
        return ((keys, item) for keys, items in self._items.items() for item in items)

    def add(self, keys: KeyRange, item: T) -> None:
        """Add an item."""
        if keys not in self._items:
            self._items[keys] = {}
            if keys == KeyRange.from_prefix(keys.key):
                self._prefixes[keys.key] = keys
                self._prefix_lengths[len(keys.key)] += 1
            elif keys.end:
                self._non_prefix_ranges[keys] = None
        self._items[keys][item] = None

    def remove(self, keys: KeyRange, item: T) -> None:
        """Remove an item that was added with the same range."""
        del self._items[keys][item]
        if self._items[keys]:
            return
        del self._items[keys]
        self._non_prefix_ranges.pop(keys, None)
        if self._prefixes.get(keys.key) == keys:
            del self._prefixes[keys.key]
            self._prefix_lengths[len(keys.key)] -= 1
            if not self._prefix_lengths[len(keys.key)]:
                del self._prefix_lengths[len(keys.key)]

    def ranges_containing(self, key: bytes) -> Iterator[KeyRange]:
        """Yield each range in the index that contains ``key``."""
        if (single_key_range := KeyRange(key, b"")) in self._items:
            yield single_key_range
        for length in self._prefix_lengths:
            if length <= len(key) and (match := self._prefixes.get(key[:length])):
                yield match
        yield from (keys for keys in self._non_prefix_ranges if keys.contains(key))

    def items_for_range(self, keys: KeyRange) -> Iterator[T]:
        """Yield the items that were added with exactly this range."""
        return iter(self._items[keys])
