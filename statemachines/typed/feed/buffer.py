"""The bounded buffer of a feed's recent slots, and its form in a snapshot."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from statemachines.typed.feed.protocol import Mark

ENTRY_OVERHEAD_BYTES: Final = 256
"""The memory of an entry's objects."""

MARK_INTERVAL_US: Final = 60_000_000
"""The first slot of each such interval is an entry, on every replica, even without a change.

An idle consumer thus moves to a mark that a replica with a newer buffer has too.
"""

PURGE_GRACE_US: Final = 60_000_000
"""How long purged changes stay in memory, so that an active consumer keeps its place."""

QUIET_MARKS_MAX: Final = 1024
"""How many slots without an entry are remembered, since another replica may have one for them."""

_LARGE_ENTRIES_MIN: Final = 4  # so many fit, whatever their size
_get_slot = attrgetter("slot")


class Entry(NamedTuple):
    """A slot's mark, its calendar time, and its encoded commits, which may be empty."""

    slot: int
    digest: bytes
    calendar: int
    data: bytes = b""


class ChangeBuffer:
    """The changes after its first entry, which is only a mark.

    Args:
        first: That entry.
        time: Its replicated time.
        bytes_max: The size above which the oldest entries are dropped.

    Attributes:
        entries: Never empty, and in the order of their slots.
        latest: The latest slot, whether or not it has an entry.
        size: The bytes in use.
    """

    def __init__(self, first: Entry, time: int, bytes_max: int) -> None:
        self.entries = deque([first])
        self.latest = first
        self.size = 0
        self._time = time
        self._bytes_max = bytes_max
        # ``size``, in which no entry counts more than a share of the limit. Otherwise one large
        # slot would evict itself, or the slot before it that a consumer is still reading.
        self._charged_size = 0
        self._charge_max = bytes_max // _LARGE_ENTRIES_MIN
        self._quiet_marks: deque[Mark] = deque(maxlen=QUIET_MARKS_MAX)
        self._purged_through = 0  # no snapshot holds the changes through this slot
        self._purge_due: list[tuple[int, int]] = []  # when memory drops them: a time and a slot

    def add_slot(self, entry: Entry, time: int) -> None:
        """Add the slot after ``latest``."""
        if entry.data or time // MARK_INTERVAL_US != self._time // MARK_INTERVAL_US:
            self._append(entry)
        else:
            self._quiet_marks.append(entry[:2])
        self.latest, self._time = entry, time
        while self._purge_due and self._purge_due[0][0] <= time:
            _, slot = self._purge_due.pop(0)
            while self.entries[0].slot < slot:
                self._drop_oldest()

    def keep_latest_mark(self) -> None:
        """Give the latest slot an entry, unless it has one."""
        if self.entries[-1].slot < self.latest.slot:
            self._append(self.latest)

    def _append(self, entry: Entry) -> None:
        self.entries.append(entry)
        size = len(entry.data) + ENTRY_OVERHEAD_BYTES
        self.size += size
        self._charged_size += min(size, self._charge_max)
        while self._charged_size > self._bytes_max:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        self.entries.popleft()
        slot, digest, calendar, data = self.entries[0]
        self.entries[0] = Entry(slot, digest, calendar)
        size = len(data) + ENTRY_OVERHEAD_BYTES
        self.size -= size
        self._charged_size -= min(size, self._charge_max)

    def purge(self) -> None:
        """Keep the changes so far out of snapshots, and drop them after ``PURGE_GRACE_US``."""
        slot = next((each.slot for each in reversed(self.entries) if each.data), 0)
        if slot > self._purged_through:
            self._purged_through = slot
            self._purge_due.append((self._time + PURGE_GRACE_US, slot))

    def entries_after(self, mark: Mark) -> Iterator[Entry] | None:
        """Return the entries after a mark, or None if this buffer cannot continue from it."""
        entries = self.entries
        start = bisect_right(entries, mark[0], key=_get_slot)
        if not start or (entries[start - 1][:2] != mark and mark not in self._quiet_marks):
            return None
        return map(entries.__getitem__, range(start, len(entries)))

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the records for ``load``, which any thread may read later."""
        start = max(0, bisect_right(self.entries, self._purged_through, key=_get_slot) - 1)
        first, *entries = islice(self.entries, start, None)
        return chain([(self._time, *self.latest[:3]), first[:3]], entries)

    @classmethod
    def load(cls, records: Iterable[tuple[Any, ...]], bytes_max: int) -> ChangeBuffer:
        """Return the buffer that ``capture`` has described."""
        (time, *latest), first, *entries = records
        buffer = cls(Entry(*first), time, bytes_max)
        for each in entries:
            buffer._append(Entry(*each))
        buffer.latest = Entry(*latest)
        return buffer
