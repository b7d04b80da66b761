"""A connection limit with fair eviction.

Connections are grouped by client address or by authenticated client name. When the limit is
exceeded, the oldest connection of the largest group is evicted, so one client cannot starve the
others. A *holder* is any hashable value that stands for a connection. A *party* is the address or
name by which connections are grouped.
"""

from __future__ import annotations

from typing import Generic, TypeVar

Holder = TypeVar("Holder")


class ConnectionQuota(Generic[Holder]):
    """A fixed number of connection slots.

    Args:
        count: The number of slots.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._party_of: dict[Holder, str] = {}
        self._holders: dict[str, dict[Holder, None]] = {}  # by party, oldest first

    def __len__(self) -> int:
        return len(self._party_of)

    def held_by(self, party: str) -> int:
        """Return the number of slots held by the connections of one address or client name."""
        return len(self._holders.get(party, ()))

    def take(self, holder: Holder, party: str) -> Holder | None:
        """Give a slot to the connection ``holder``, which belongs to the group ``party``.

        Returns:
            If the limit is now exceeded, the connection to evict: the oldest one in the largest
                group. Otherwise None.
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
        """Release the holder's slot, if it has one."""
        party = self._party_of.pop(holder, None)
        if party is not None:
            holders = self._holders[party]
            del holders[holder]
            if not holders:
                del self._holders[party]


def host_of(remote: str) -> str:
    """Return the host part of ``host:port``."""
    return remote.rpartition(":")[0]
