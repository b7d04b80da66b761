"""Bounded staleness at an edge: tracks how out of date the copy can be.

The edge reads its clock, and then requests the changes that it is missing. Once it has applied
them, the copy includes every write acknowledged before that clock reading, minus the staleness of
the source. The reading is kept only in memory, so after a restart the staleness is unknown until
the cluster responds.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from paxos.core.ids import Instant, NodeId, Slot
from paxos.core.serving.reads.staleness import NEVER_SYNCED_US, StalenessTracker, TimedRead
from paxos.runtime.setup import read_wall_clock_us
from paxos.support.clocks import read_suspended_us


class EdgeStalenessTracker(StalenessTracker):
    """The staleness tracker of an edge's replica.

    Args:
        source: A description of the upstream, for error messages.
        wall_clock_us: The wall clock of the edge's replica.
    """

    def __init__(self, source: str, wall_clock_us: Callable[[], int] = read_wall_clock_us) -> None:
        super().__init__(0)
        self._wall_clock_us = wall_clock_us
        self._upstream_label = source
        self._synced_at = NEVER_SYNCED_US

    def _read_clocks(self) -> Instant:
        return Instant(trio.current_time(), self._wall_clock_us(), read_suspended_us())

    def begin_request(self) -> int:
        """Return the time for ``mark_synced``. Call it before the request is sent."""
        return self.take_note(self._read_clocks())

    def mark_synced(self, timestamp: int) -> None:
        """Record that the copy has every write acknowledged before a given time.

        ``timestamp`` is that time, as returned by ``begin_request``.
        """
        self._synced_at = max(self._synced_at, timestamp)

    def age(self, at: int, applied_through: Slot) -> int:
        """Return an upper bound on the copy's staleness at time ``at``, both in microseconds."""
        return max(0, at - self._synced_at)

    def age_s(self) -> float | None:
        """Return an upper bound on the copy's staleness now, in seconds, or None if unknown."""
        return (
            None
            if self._synced_at == NEVER_SYNCED_US
            else round(self.age(self.time(self._read_clocks()), 0) / 1e6, 3)
        )

    def is_fresh_enough(self, read: TimedRead, applied_through: Slot) -> bool:
        """Return whether the copy is fresh enough for ``read``.

        Always False for a linearizable read.
        """
        return 0 < read.max_age >= self.age(read.arrived_at, applied_through)

    def has_overdue_read(self, now: Instant) -> bool:
        """Return True if a read needs a fresher copy, so that it is refused without waiting."""
        return self.needs_barrier

    def describe_failure(self, leader: NodeId, now: Instant, applied_through: Slot) -> str:
        """Return the reason that a read was refused."""
        age = self.age(self.time(now), applied_through)
        age_text = "of unknown age" if age >= -NEVER_SYNCED_US else f"up to {age / 1e6:.1f} s old"
        return f"is an edge of {self._upstream_label}, and its copy is {age_text}"


def elapsed_us() -> int:
    """Return a monotonic time in microseconds that includes suspend; see ``Instant.elapsed``."""
    return int(trio.current_time() * 1e6) + read_suspended_us()
