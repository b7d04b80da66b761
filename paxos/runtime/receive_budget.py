"""What frames hold that have not arrived whole, over all connections that nobody vouches for.

Owns the sum, and who has to go when it is over its bound: of the party that holds most, whoever has
sent nothing for longest. An honest client sends its frame and has it taken; one that begins a frame
and stops is the first to go. Knows no channels: a holder is whatever the caller counts by.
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
    """When the frame began; infinite if none is under way."""


class ReceiveBudget(Generic[Holder]):
    """Counts what holders hold.

    Args:
        bytes_max: All of them together.
        timeout_s: One frame may take so long.
        party_of: Whom a holder belongs to.
    """

    def __init__(
        self, bytes_max: int, timeout_s: float, party_of: Callable[[Holder], str] = lambda _: ""
    ) -> None:
        self._party_of = party_of
        self._bytes_max = bytes_max
        self._timeout_s = timeout_s
        self._held: dict[Holder, _Held] = {}  # who has sent nothing for longest comes first
        self.total = 0

    def holds(self, holder: Holder) -> bool:
        """Whether the holder held anything at last."""
        return holder in self._held

    def note(
        self, holder: Holder, size: int, now: float, *, is_amid_frame: bool, anew: bool
    ) -> Holder | None:
        """Note what a holder holds now, having sent something.

        Args:
            holder: Who.
            size: In bytes; 0 if it holds nothing.
            now: The time.
            is_amid_frame: Whether a frame is under way; else a long one has left it.
            anew: Whether others have ended meanwhile, so that this one began just now.

        Returns:
            Who has to go for it: all of them together hold too much. Ask again for the next.
        """
        before = self._held.pop(holder, None)
        if before is not None:
            self.total -= before.size
        if size:
            began = now if before is None or anew else min(now, before.since)
            self._held[holder] = _Held(size, began if is_amid_frame else math.inf)
            self.total += size
        return self.excess()

    def excess(self) -> Holder | None:
        """Return who has to go, if all of them together hold too much."""
        if self.total <= self._bytes_max:
            return None
        sizes = Counter[str]()
        for holder, held in self._held.items():
            sizes[self._party_of(holder)] += held.size
        most = max(sizes, key=sizes.__getitem__)
        return next(holder for holder in self._held if self._party_of(holder) == most)

    def forget(self, holder: Holder) -> None:
        """The holder is gone, or is trusted from now on."""
        before = self._held.pop(holder, None)
        if before is not None:
            self.total -= before.size

    def overdue(self, now: float) -> list[Holder]:
        """Return whose frame has taken too long."""
        oldest = now - self._timeout_s
        return [holder for holder, held in self._held.items() if held.since < oldest]
