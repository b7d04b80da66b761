"""A two-number summary that shows whether a site is in sync with the cluster.

The summary is the highest modification revision among the settings in a scope (the key prefixes
that an edge replicates), and the number of those settings. Two states from the same history are
identical if both numbers match: a write raises the revision, and deletions alone lower the count.
This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from paxos.fleet.key_layout import is_setting_key


class SyncStatus(NamedTuple):
    """A summary of the settings in a scope.

    Attributes:
        revision: The highest modification revision of an existing setting, or 0 if there is none.
        keys: The number of settings.
    """

    revision: int = 0
    keys: int = 0

    def __add__(self, other: object) -> SyncStatus:
        """Return the combined status of two disjoint sets of keys."""
        assert isinstance(other, SyncStatus)
        return SyncStatus(max(self.revision, other.revision), self.keys + other.keys)


def compute_sync_status(key_revisions: Iterable[tuple[str, int]]) -> SyncStatus:
    """Return the sync status of (key, revision) pairs, ignoring reserved keys."""
    revisions = [revision for key, revision in key_revisions if is_setting_key(key)]
    return SyncStatus(max(revisions, default=0), len(revisions))


class SyncStatusIndex:
    """An index of the cluster's keys that computes the sync status of any scope.

    Args:
        key_revisions: All (key, revision) pairs, sorted by key.
    """

    def __init__(self, key_revisions: Iterable[tuple[str, int]]) -> None:
        settings = [(key, revision) for key, revision in key_revisions if is_setting_key(key)]
        self._keys = [key for key, _ in settings]
        self._revisions = [revision for _, revision in settings]
        self._cache: dict[str, SyncStatus] = {}  # cached because many sites share a prefix

    def scope_status(self, scope: Sequence[str]) -> SyncStatus:
        """Return the sync status of a scope."""
        total = SyncStatus()
        for prefix in scope:
            if prefix not in self._cache:
                self._cache[prefix] = self._prefix_status(prefix)
            total += self._cache[prefix]
        return total

    def _prefix_status(self, prefix: str) -> SyncStatus:
        start = bisect_left(self._keys, prefix)
        stop = bisect_left(self._keys, True, start, key=lambda key: not key.startswith(prefix))
        return SyncStatus(max(self._revisions[start:stop], default=0), stop - start)
