"""Jumps of the time that the user's state machine sees, so that distant timers fire in a test.

Simulating the heartbeats of an hour would take minutes. Instead, an offset is added to the stamps
of all later slots. The offset depends only on the slot, so it is the same on every node and in
every replay, and the replica still fires the timers.
"""

from __future__ import annotations

from paxos.core.ids import Slot
from paxos.core.state_machine import Stamp


class TimeOffsetTracker:
    """The offset between replicated time and the state machine's time, by slot."""

    def __init__(self) -> None:
        self._time_jumps: list[tuple[Slot, int]] = []

    @property
    def offset_us(self) -> int:
        """The offset for future slots."""
        return sum(jump for _, jump in self._time_jumps)

    def jump(self, after: Slot, microseconds: int) -> None:
        """Advance the time of all slots above ``after``, none of which may be applied yet."""
        self._time_jumps.append((after, microseconds))

    def shift_stamp(self, at: Stamp) -> Stamp:
        """Return the stamp that the state machine sees."""
        offset = sum(jump for after, jump in self._time_jumps if at.slot > after)
        if not offset:
            return at
        shifted_stamp = Stamp(at.slot, at.position, at.time + offset)
        vars(shifted_stamp).update(vars(at))
        if at.has_calendar:
            shifted_stamp.calendar = at.calendar + offset
        return shifted_stamp
