"""The keys of recently compacted deletions.

An existing key has the revision of its last change, but compaction removes all traces of a deleted
one. This list supplies the missing part of the proof that a range has not changed since a compacted
revision. It is replicated, so that a watch can resume at any replica, also after a restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from statemachines.common.fields import Fields

DELETIONS_MAX: Final = 10_000
TOTAL_KEY_LENGTH_MAX: Final = 1024**2
"""The limits on the number of keys and on their total length. Replicated state depends on both."""

DELETION_RECORD_TAG: Final = "deleted"
"""The first field of this list's snapshot records."""


class DeletionLog:
    """Every deletion after the revision ``since`` that is no longer in the store's log."""

    def __init__(self, since: int) -> None:
        self.since = since
        self._entries: deque[tuple[int, str]] = deque()
        self._total_key_length = 0

    def add(self, revision: int, key: str) -> None:
        """Append a deletion, and drop the oldest ones beyond the limits."""
        if revision > self.since:
            self._entries.append((revision, key))
            self._total_key_length += len(key)
        while len(self._entries) > DELETIONS_MAX or self._total_key_length > TOTAL_KEY_LENGTH_MAX:
            self.drop_through(self._entries[0][0])

    def drop_through(self, revision: int) -> None:
        """Drop the deletions up to ``revision``."""
        self.since = max(self.since, revision)
        while self._entries and self._entries[0][0] <= revision:
            self._total_key_length -= len(self._entries.popleft()[1])

    def after(self, after: int) -> Iterator[str]:
        """Yield the keys that were deleted after a revision, newest first."""
        for revision, key in reversed(self._entries):
            if revision <= after:
                return
            yield key

    def records(self) -> list[Fields]:
        """Return the snapshot records. The first has ``since``, and no key."""
        return [(DELETION_RECORD_TAG, *each, None) for each in ((self.since, None), *self._entries)]

    @classmethod
    def from_records(cls, records: list[Fields]) -> DeletionLog:
        """Rebuild the list. Raise ValueError or TypeError if a record is invalid."""
        deletions = cls(int(records[0][1]))
        for _, revision, key, _ in records[1:]:
            deletions.add(revision, key)
        return deletions
