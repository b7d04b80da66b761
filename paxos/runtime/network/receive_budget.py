"""A shared memory limit for partially received frames on untrusted connections.

Connections are grouped by address or authenticated name. When the total exceeds the limit, the
group that buffers the most bytes loses one connection: the one that has been idle longest. A client
that starts a frame and stalls is therefore evicted before one that keeps sending. Callers identify
a connection by any hashable value, the ``holder`` argument.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Hashable
from typing import NamedTuple


class _Usage(NamedTuple):
    size: int
    since: float
    """When the partial frame started, or infinity if there is none."""


class ReceiveBudget[Holder: Hashable]:
    """Tracks the bytes buffered by each holder.

    Args:
        bytes_max: The limit for all holders together.
        timeout_s: The time limit for receiving one frame.
        get_group: Returns the group that a holder belongs to.
    """

    def __init__(
        self, bytes_max: int, timeout_s: float, get_group: Callable[[Holder], str] = lambda _: ""
    ) -> None:
        self._get_group = get_group
        self._bytes_max = bytes_max
        self._timeout_s = timeout_s
        self._usage: dict[Holder, _Usage] = {}  # ordered by activity, longest idle first
        self.total = 0

    def has_buffered(self, holder: Holder) -> bool:
        """Return whether the holder had buffered bytes at its last update."""
        return holder in self._usage

    def update(
        self, holder: Holder, size: int, now: float, *, has_partial_frame: bool, is_new_frame: bool
    ) -> Holder | None:
        """Update a holder's buffered bytes after it has sent data.

        Args:
            holder: The connection.
            size: The bytes now buffered, possibly 0.
            now: The current time.
            has_partial_frame: Whether a frame is partially received. If not, the memory is still
                allocated from an earlier large frame, and the timeout does not apply.
            is_new_frame: Whether a frame completed since the last update. Restarts the timeout.

        Returns:
            The holder to evict if the limit is exceeded, else None. After evicting it, call
            ``next_victim`` to check whether another holder must be evicted.
        """
        previous = self._usage.pop(holder, None)
        if previous is not None:
            self.total -= previous.size
        if size:
            started_at = now if previous is None or is_new_frame else min(now, previous.since)
            self._usage[holder] = _Usage(size, started_at if has_partial_frame else math.inf)
            self.total += size
        return self.next_victim()

    def next_victim(self) -> Holder | None:
        """Return the holder to evict if the limit is exceeded, else None."""
        if self.total <= self._bytes_max:
            return None
        sizes = Counter[str]()
        for holder, usage in self._usage.items():
            sizes[self._get_group(holder)] += usage.size
        largest = max(sizes, key=sizes.__getitem__)
        return next(holder for holder in self._usage if self._get_group(holder) == largest)

    def remove(self, holder: Holder) -> None:
        """Stop tracking a holder that has disconnected or is now trusted."""
        previous = self._usage.pop(holder, None)
        if previous is not None:
            self.total -= previous.size

    def timed_out_holders(self, now: float) -> list[Holder]:
        """Return the holders whose partial frame has timed out."""
        oldest = now - self._timeout_s
        return [holder for holder, usage in self._usage.items() if usage.since < oldest]
