"""The records that a lookup has selected, as positions in a sorted sequence of entries.

This is all that a lookup needs from the structure that stores the entries: see ``Entries``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any, NamedTuple, Protocol

from paxos.core.state_machine import CommandFailed
from statemachines.typed.values.access import CURRENT_CALL

Span = tuple[int, int]
"""The position of the first entry, and the one after the last."""


class Entries(Protocol):
    """A sorted set of entries, which can be read by position."""

    def __len__(self) -> int: ...

    def rank(self, key: Any, /) -> int:
        """Return the number of entries that are less than ``key``."""

    def between(self, first: int, end: int, /, *, reverse: bool = False) -> Iterator[Any]:
        """Yield the entries of a span."""


class Selection(NamedTuple):
    """Some entries, of which only the first of each record counts.

    Attributes:
        entries: All entries.
        spans: The selected ones, in ascending order.
        identify: Returns the same value for the entries of one record. It is None if no record
            has two selected entries: counting and skipping then read none.
    """

    entries: Entries
    spans: list[Span]
    identify: Callable[[Any], Any] | None = None

    def count_records(self) -> int:
        """Return the number of records."""
        if self.identify is None:
            return _size(self.spans)
        return len(dict.fromkeys(map(self.identify, self._walk(self.spans, reverse=False))))

    def read(
        self, reverse: bool, offset: int = 0, limit: int | None = None, cursor: int | None = None
    ) -> Iterator[Any]:
        """Yield one entry for each record.

        Args:
            reverse: Whether to begin with the last entry.
            offset: The number of records to skip.
            limit: The maximum number of records.
            cursor: The position up to which earlier pages have read, in this direction.

        Raises:
            CommandFailed: The offset or the limit is negative.
        """
        if offset < 0 or (limit is not None and limit < 0):
            raise CommandFailed("the offset and the limit must not be negative")
        passed: list[Span] = []
        ahead = self.spans
        if cursor is not None:
            below = [(first, min(end, cursor)) for first, end in ahead if first < cursor]
            above = [(max(first, cursor), end) for first, end in ahead if end > cursor]
            passed, ahead = (above, below) if reverse else (below, above)
        if self.identify is None:
            return self._walk(_narrow(ahead, offset, limit, reverse), reverse)
        seen = dict.fromkeys(map(self.identify, self._walk(passed, reverse)))
        firsts = _skip_seen(self._walk(ahead, reverse), self.identify, seen)
        size = _size(ahead)  # ``islice`` takes no integer beyond a machine word
        return islice(
            firsts, min(offset, size), None if limit is None else min(offset + limit, size)
        )

    def _walk(self, spans: list[Span], reverse: bool) -> Iterator[Any]:
        if len(spans) == 1:
            found = self.entries.between(*spans[0], reverse=reverse)
        else:
            # Not lazily, because a command may change the entries while it reads them.
            parts = [self.entries.between(*each, reverse=reverse) for each in spans]
            found = chain.from_iterable(reversed(parts) if reverse else parts)
        if (call := CURRENT_CALL.get()) and call.stop_points:
            return call.stop_points.between(found, _size(spans))
        return found


def _size(spans: list[Span]) -> int:
    size = 0
    for first, end in spans:
        size += end - first
    return size


def _narrow(spans: list[Span], offset: int, limit: int | None, reverse: bool) -> list[Span]:
    """Apply an offset and a limit to spans."""
    result = []
    for first, end in reversed(spans) if reverse else spans:
        size = max(end - first - offset, 0)
        if limit is not None:
            size = min(size, limit)
            limit -= size
        low = end - offset - size if reverse else first + offset
        result.append((low, low + size))
        offset = max(offset - (end - first), 0)
    return result[::-1] if reverse else result


def _skip_seen(
    entries: Iterator[Any], identify: Callable[[Any], Any], seen: dict[Any, None]
) -> Iterator[Any]:
    for entry in entries:
        if (record := identify(entry)) not in seen:
            seen[record] = None
            yield entry
