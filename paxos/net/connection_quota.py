"""Places that are shared fairly: who takes many of them crowds out itself, and nobody else.

Owns the choice of who has to go when there is one more than there are places. Holders belong to
parties: an address, or whoever proved who he is. Knows no connections.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Generic, TypeVar

Holder = TypeVar("Holder", bound=Hashable)


class ConnectionQuota(Generic[Holder]):
    """A number of places.

    Args:
        count: How many.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._party_of: dict[Holder, str] = {}
        self._holders: dict[str, dict[Holder, None]] = {}  # by party, the oldest first

    def __len__(self) -> int:
        return len(self._party_of)

    def held_by(self, party: str) -> int:
        """Return how many places a party has."""
        return len(self._holders.get(party, ()))

    def take(self, holder: Holder, party: str) -> Holder | None:
        """Give ``holder`` a place.

        Returns:
            Who has to go for it: the oldest of the party that has most. None while there is room.
        """
        self._party_of[holder] = party
        self._holders.setdefault(party, {})[holder] = None
        if len(self._party_of) <= self._count:
            return None
        most = max(self._holders.values(), key=len)
        leaving = next(iter(most))
        self.leave(leaving)
        return leaving

    def leave(self, holder: Holder) -> None:
        """Take back its place, if it has one."""
        party = self._party_of.pop(holder, None)
        if party is not None:
            holders = self._holders[party]
            del holders[holder]
            if not holders:
                del self._holders[party]


def host_of(remote: str) -> str:
    """Return the address in ``host:port``, which several connections may share."""
    return remote.rpartition(":")[0]
