"""The decided slots that a replica has not applied yet.

A leader applies them at once: its clients wait for the results, and its window keeps them few. A
follower may be catching up, so it applies one slice per event loop iteration, and votes and serves
its clients in between. The slices grow while the backlog lasts. A follower that cannot keep up thus
delays its votes, and slows the leader down if the quorum needs it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable

from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.serving.host import SLICE_S, CodeHost

SLICE_MAX_S = 0.4
"""The longest slice. A lease renewal of the node's own client takes a few iterations."""

SLICE_GROWTH = 0.25
"""A slice is this fraction of the time that the backlog has taken so far."""


class Backlog:
    """The ready slots of one replica, in order.

    Args:
        apply: Applies one slot.

    Attributes:
        host: Measures the commands.
        slots: The slots and their values. Treat it as read-only.
        size: The bytes of those values.
        total_s: The time that all slots have taken to apply.
        used_s: The used part of the current slice. If it is not 0, ``end_slice`` has work.
    """

    def __init__(self, apply: Callable[[Slot, Value], None]) -> None:
        self.host = CodeHost()
        self.slots: deque[tuple[Slot, Value]] = deque()
        self.size = 0
        self.total_s = 0.0
        self._apply = apply
        self.used_s = 0.0
        self._lag_s = 0.0  # the time of all earlier slices since the backlog was last empty
        self._slice_s = SLICE_S

    def extend(self, ready: Iterable[tuple[Slot, Value]]) -> None:
        """Append newly decided slots."""
        for each in ready:
            self.slots.append(each)
            self.size += len(each[1].commands)

    def apply(self, may_lag: bool) -> float:
        """Apply all slots, or with ``may_lag`` those that fit in the slice. Return the seconds."""
        slots, host, seconds = self.slots, self.host, 0.0
        left_s = self._slice_s - self.used_s if may_lag else math.inf
        started_at = host.seconds()
        host.begin_apply()
        try:
            while slots and seconds < left_s:
                slot, value = slots.popleft()
                self.size -= len(value.commands)
                self._apply(slot, value)
                seconds = host.seconds() - started_at
        finally:
            host.end_apply()
        if may_lag or self._lag_s:
            self.used_s += seconds
        self.total_s += seconds
        return seconds

    def end_slice(self) -> None:
        """End the event loop iteration."""
        self._lag_s = self._lag_s + self.used_s if self.slots else 0.0
        self._slice_s, self.used_s = SLICE_S, 0.0
        if SLICE_GROWTH * self._lag_s > SLICE_S:
            self._slice_s = min(SLICE_GROWTH * self._lag_s, SLICE_MAX_S)
