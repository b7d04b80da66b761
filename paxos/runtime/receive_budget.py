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
from typing import Generic, NamedTuple, TypeVar

Holder = TypeVar("Holder", bound=Hashable)


class _Held(NamedTuple):
    size: int
    since: float
    """When the partial frame started, or infinity if there is none."""


class ReceiveBudget(Generic[Holder]):
    """Tracks the bytes buffered by each holder.

    Args:
        bytes_max: The limit for all holders together.
        timeout_s: The time limit for receiving one frame.
        party_of: Returns the group that a holder belongs to.
    """

    def __init__(
        self, bytes_max: int, timeout_s: float, party_of: Callable[[Holder], str] = lambda _: ""
    ) -> None:
        self._party_of = party_of
        self._bytes_max = bytes_max
        self._timeout_s = timeout_s
        self._held: dict[Holder, _Held] = {}  # ordered by activity, longest idle first
        self.total = 0

    def holds(self, holder: Holder) -> bool:
        """Return whether the holder had buffered bytes at its last update."""
        return holder in self._held

    def note(
        self, holder: Holder, size: int, now: float, *, is_amid_frame: bool, is_new_frame: bool
    ) -> Holder | None:
        """Update a holder's buffered bytes after it has sent data.

        Args:
            holder: The connection.
            size: The bytes now buffered, possibly 0.
            now: The current time.
            is_amid_frame: Whether a frame is partially received. If not, the memory is still
                allocated from an earlier large frame, and the timeout does not apply.
            is_new_frame: Whether a frame completed since the last update. Restarts the timeout.

        Returns:
            The holder to evict if the limit is exceeded, else None. After evicting it, call
            ``excess`` to check whether another holder must be evicted.
        """
        before = self._held.pop(holder, None)
        if before is not None:
            self.total -= before.size
        if size:
            began = now if before is None or is_new_frame else min(now, before.since)
            self._held[holder] = _Held(size, began if is_amid_frame else math.inf)
            self.total += size
        return self.excess()

    def excess(self) -> Holder | None:
        """Return the holder to evict if the limit is exceeded, else None."""
        if self.total <= self._bytes_max:
            return None
        sizes = Counter[str]()
        for holder, held in self._held.items():
            sizes[self._party_of(holder)] += held.size
        most = max(sizes, key=sizes.__getitem__)
        return next(holder for holder in self._held if self._party_of(holder) == most)

    def forget(self, holder: Holder) -> None:
        """Stop tracking a holder that has disconnected or is now trusted."""
        before = self._held.pop(holder, None)
        if before is not None:
            self.total -= before.size

    def overdue(self, now: float) -> list[Holder]:
        """Return the holders whose partial frame has timed out."""
        oldest = now - self._timeout_s
        return [holder for holder, held in self._held.items() if held.since < oldest]
