"""Compacted changes that one node retains for its active watches and paged reads.

Compaction is replicated, so it cannot depend on who reads. Instead, each request of a reader *pins*
its key or prefix at its revision, and the node retains the compacted revisions that match a pin.
Commands and snapshots never see them.

Requests do not identify their reader, so a pin keeps the lowest revision that was requested in the
current and the previous period. At a limit, the largest pins lose their oldest revisions. Writes to
other keys therefore do not cancel a reader.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

_REVISION_MAX: Final = 2**63 - 1

PIN_PERIOD_US: Final = 60_000_000
"""A reader may pause for this many microseconds. Its history is freed within twice that time."""

RETENTION_FACTOR: Final = 10
"""The limits for readers, as a multiple of the store's history quota and retained revisions."""

PINS_MAX: Final = 65_536
"""The limit on pinned keys and prefixes. The least recently used pin is dropped first."""

KeyPattern = tuple[str, bool]
"""A key and True, or a prefix and False."""


class Pin:
    """The readers of one pattern.

    Attributes:
        since: All matching revisions after this one are retained, or still in the store's log.
        revisions: The retained ones, in ascending order.
        size: Their bytes.
        lowest_revision: The lowest revision that was requested in this period.
    """

    __slots__ = ("lowest_revision", "revisions", "since", "size")

    def __init__(self, since: int) -> None:
        self.since = self.lowest_revision = since
        self.revisions: deque[int] = deque()
        self.size = 0

    def revisions_after(self, revision: int) -> Iterator[int]:
        """Iterate over the retained revisions after ``revision``."""
        return islice(self.revisions, bisect_right(self.revisions, revision), None)


class ReaderHistory[Changes]:
    """The pins of one store on one node, and the revisions that they retain.

    ``Changes`` is what a store records for one revision.

    Attributes:
        pins: The pins, least recently used first.
        log: The retained changes, by revision.
        size: Their bytes. A revision that matches several pins counts once.
        period_end_us: The replicated time at which ``end_pin_period`` is due.
    """

    def __init__(self) -> None:
        self.pins: OrderedDict[KeyPattern, Pin] = OrderedDict()
        self.log: dict[int, Changes] = {}
        self.size = 0
        self.period_end_us = 0
        # The number of pinned prefixes, by length.
        self._prefix_length_counts: Counter[int] = Counter()
        # Each revision's bytes and number of pins.
        self._sizes_and_refcounts: dict[int, tuple[int, int]] = {}

    def pin(self, pattern: KeyPattern, after: int) -> None:
        """Retain the changes after a revision that has not been compacted yet."""
        if pattern in self.pins:
            pin = self.pins[pattern]
            if after < pin.lowest_revision or after < pin.since:
                pin.since = min(pin.since, after)
                pin.lowest_revision = min(pin.lowest_revision, after)
            self.pins.move_to_end(pattern)
            return
        self.pins[pattern] = Pin(after)
        if not pattern[1]:
            self._prefix_length_counts[len(pattern[0])] += 1
        if len(self.pins) > PINS_MAX:
            self._remove(next(iter(self.pins)))

    def renew(self, pattern: KeyPattern, after: int) -> Pin | None:
        """Renew and return the narrowest pin that has a pattern's changes after a revision."""
        for candidate in self._covering_patterns(*pattern):
            pin = self.pins.get(candidate)
            if pin is not None and pin.since <= after:
                self.pin(candidate, after)
                return pin
        return None

    def _covering_patterns(self, text: str, exact: bool) -> Iterator[KeyPattern]:
        if exact:
            yield text, True
        yield from (
            (text[:length], False) for length in sorted(self._prefix_length_counts, reverse=True)
        )

    def matching_pins(self, revision: int, keys: Iterable[str]) -> dict[Pin, None]:
        """Return the pins that need a revision. While there are pins, this runs for every write."""
        pins = self.pins
        matches: dict[Pin, None] = {}
        for key in keys:
            if (pattern := (key, True)) in pins and pins[pattern].since < revision:
                matches[pins[pattern]] = None
            for length in self._prefix_length_counts:
                if (pattern := (key[:length], False)) in pins and pins[pattern].since < revision:
                    matches[pins[pattern]] = None
        return matches

    def retain(
        self, revision: int, changes: Changes, size: int, pins: dict[Pin, None], keep_revisions: int
    ) -> None:
        """Take over a revision of ``size`` bytes from a store that keeps ``keep_revisions``."""
        self.log[revision], self._sizes_and_refcounts[revision] = changes, (size, len(pins))
        self.size += size
        for pin in pins:
            pin.revisions.append(revision)
            pin.size += size
            while len(pin.revisions) > RETENTION_FACTOR * keep_revisions:
                self._release_oldest(pin)

    def shrink(self, bytes_max: int) -> None:
        """Shorten the largest pins until the retained changes fit into ``bytes_max``."""
        while self.size > bytes_max:
            # A step of this size keeps the search for the largest pins rare.
            size_limit = max(pin.size for pin in self.pins.values()) * 15 // 16
            for pin in self.pins.values():
                while pin.size > size_limit:
                    self._release_oldest(pin)

    def end_pin_period(self, now: int) -> None:
        """Free what no reader has requested in the period that ends at replicated time ``now``."""
        self.period_end_us = now + PIN_PERIOD_US
        for pattern, pin in list(self.pins.items()):
            if pin.lowest_revision == _REVISION_MAX:
                self._remove(pattern)
            else:
                self._release_through(pin, pin.lowest_revision)
                pin.lowest_revision = _REVISION_MAX

    def drop_through(self, revision: int) -> None:
        """Drop all changes up to ``revision``."""
        for pin in self.pins.values():
            self._release_through(pin, revision)

    def _remove(self, pattern: KeyPattern) -> None:
        self._release_through(self.pins.pop(pattern), _REVISION_MAX)
        if not pattern[1]:
            self._prefix_length_counts -= Counter([len(pattern[0])])

    def _release_through(self, pin: Pin, revision: int) -> None:
        while pin.revisions and pin.revisions[0] <= revision:
            self._release_oldest(pin)
        pin.since = max(pin.since, revision)

    def _release_oldest(self, pin: Pin) -> None:
        pin.since = revision = pin.revisions.popleft()
        size, count = self._sizes_and_refcounts.pop(revision)
        pin.size -= size
        if count > 1:
            self._sizes_and_refcounts[revision] = size, count - 1
        else:
            del self.log[revision]
            self.size -= size
