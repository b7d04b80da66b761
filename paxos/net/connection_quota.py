"""A connection limit with fair eviction.

Connections are grouped by client address or by authenticated client name. When the limit is
exceeded, the oldest connection of the largest group is evicted, so one client cannot starve the
others. A *holder* is any hashable value that stands for a connection. A *party* is the address or
name by which connections are grouped.
"""

from __future__ import annotations


class ConnectionQuota[Holder]:
    """A fixed number of connection slots.

    Args:
        count: The number of slots.
    """

    def __init__(self, count: int) -> None:
        self._limit = count
        self._group_by_holder: dict[Holder, str] = {}
        self._holders_by_group: dict[str, dict[Holder, None]] = {}  # by party, oldest first

    def __len__(self) -> int:
        return len(self._group_by_holder)

    def group_size(self, group: str) -> int:
        """Return the number of slots held by the connections of one address or client name."""
        return len(self._holders_by_group.get(group, ()))

    def acquire(self, holder: Holder, group: str) -> Holder | None:
        """Give a slot to the connection ``holder``, which belongs to the group ``group``.

        Returns:
            If the limit is now exceeded, the connection to evict: the oldest one in the largest
                group. Otherwise None.
        """
        self._group_by_holder[holder] = group
        self._holders_by_group.setdefault(group, {})[holder] = None
        if len(self._group_by_holder) <= self._limit:
            return None
        largest = max(self._holders_by_group.values(), key=len)
        evicted = next(iter(largest))
        self.release(evicted)
        return evicted

    def release(self, holder: Holder) -> None:
        """Release the holder's slot, if it has one."""
        group = self._group_by_holder.pop(holder, None)
        if group is not None:
            holders = self._holders_by_group[group]
            del holders[holder]
            if not holders:
                del self._holders_by_group[group]


def parse_host(remote: str) -> str:
    """Return the host part of ``host:port``."""
    return remote.rpartition(":")[0]
