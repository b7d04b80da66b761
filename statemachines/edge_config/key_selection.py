"""A selection of scattered keys or prefixes, between which a listing skips ahead."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable


class KeySelection:
    """A set of keys, or of all keys with one of several prefixes.

    A listing starts each page at the next selected key. It therefore needs at most one page more
    than the selected keys fill for each pattern, and never more pages than the whole range has.
    """

    def __init__(self, patterns: Iterable[str], *, are_prefixes: bool) -> None:
        self._are_prefixes = are_prefixes
        self._patterns: list[str] = []  # sorted, and none covers another
        for pattern in sorted(patterns):
            if pattern not in self:
                self._patterns.append(pattern)

    def __contains__(self, key: str) -> bool:
        if not (index := bisect_right(self._patterns, key)):
            return False
        pattern = self._patterns[index - 1]
        return key.startswith(pattern) if self._are_prefixes else key == pattern

    def skip(self, start: str) -> str | None:
        """Return the first selected key from ``start`` on, or None if there can be none."""
        if start in self:
            return start
        index = bisect_left(self._patterns, start)
        return self._patterns[index] if index < len(self._patterns) else None

    def count_from(self, start: str) -> int | None:
        """Return how many keys are selected from ``start`` on, or None for prefixes."""
        patterns = self._patterns
        return None if self._are_prefixes else len(patterns) - bisect_left(patterns, start)
