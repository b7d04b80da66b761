"""Whether a site has what the cluster has, told in two numbers.

They are the revision of the last change among the settings in its scope, and how many settings
there are. Two states of one history that agree in both are the same: whatever was written since has
a later revision, and whatever was only deleted is one less. Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from paxos.fleet.key_layout import is_setting


class SyncStatus(NamedTuple):
    """The settings of a scope, in short.

    Attributes:
        revision: Of the last change among those that are there; 0 if there are none.
        keys: How many there are.
    """

    revision: int = 0
    keys: int = 0

    def __add__(self, other: object) -> SyncStatus:
        """Return that of two parts."""
        assert isinstance(other, SyncStatus)
        return SyncStatus(max(self.revision, other.revision), self.keys + other.keys)


def sync_status_of(names: Iterable[tuple[str, int]]) -> SyncStatus:
    """Return that of some keys, each with its revision; what is no setting does not count."""
    revisions = [revision for key, revision in names if is_setting(key)]
    return SyncStatus(max(revisions, default=0), len(revisions))


class SyncStatuses:
    """Those of any scope, by what the cluster has.

    Args:
        names: All keys in order, each with its revision.
    """

    def __init__(self, names: Iterable[tuple[str, int]]) -> None:
        found = [(key, revision) for key, revision in names if is_setting(key)]
        self._keys = [key for key, _ in found]
        self._revisions = [revision for _, revision in found]
        self._known: dict[str, SyncStatus] = {}  # many sites share a prefix

    def of(self, scope: Sequence[str]) -> SyncStatus:
        """Return that of a scope."""
        total = SyncStatus()
        for prefix in scope:
            if prefix not in self._known:
                self._known[prefix] = self._below(prefix)
            total += self._known[prefix]
        return total

    def _below(self, prefix: str) -> SyncStatus:
        start = bisect_left(self._keys, prefix)
        stop = bisect_left(self._keys, True, start, key=lambda key: not key.startswith(prefix))
        return SyncStatus(max(self._revisions[start:stop], default=0), stop - start)
