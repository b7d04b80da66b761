"""The accounting of a worker's slots: what occupies them, and how many tasks to ask for."""

from __future__ import annotations

import math
from collections import deque
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Final

import trio

from statemachines.task_log.format import Wanted
from statemachines.task_log.responses import Claim

SHORT_TASK_S: Final = 0.02
"""A worker prefetches only while its tasks take less than this, about as long as a commit."""

PREFETCH_WORK_S: Final = 0.05
"""How much work a worker prefetches for each slot."""

PREFETCH_HOLD_S: Final = 0.2
"""How long a prefetched task may wait for a slot, before it is released for other workers."""

ROUND_TRIP_S_MAX: Final = 1.0
"""The three limits above grow to 1, 2 and 4 round trips, counting a longer one as this.

Otherwise a distant worker would wait a round trip for each task that is much shorter than that.
"""

_DURATION_MAX = 5.0  # a single long task must not end prefetching for long
_SMOOTHING = 0.2


@dataclass(slots=True)
class RunningClaim:
    """A claim whose task is running.

    Attributes:
        claim: The claim.
        scope: Cancels its handler.
        awaited: The IDs of the tasks that it is waiting for.
        warn_at: When that wait becomes suspicious, on trio's clock.
        leftover: The handler's ``Work.leftover``, once it has ended.
    """

    claim: Claim
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    awaited: tuple[str, ...] = ()
    warn_at: float = math.inf
    leftover: Future[None] | None = None


class Slots:
    """The slots of one worker.

    Args:
        size: Their number.
        prefetch_max: The number of tasks that may wait for one.

    Attributes:
        running: The running claims, by token.
        queued: The claims that have not started, each with the time at which to release it.
        abandoned: The number of functions that have outlived their claims.
    """

    def __init__(self, size: int, prefetch_max: int) -> None:
        self.size = size
        self.running: dict[int, RunningClaim] = {}
        self.queued: deque[tuple[Claim, float]] = deque()
        self.abandoned = 0
        self._prefetch_max = prefetch_max
        self._duration = _DURATION_MAX  # a moving average, in multiples of ``_short_task_s``
        self._round_trips_s: deque[float] = deque(maxlen=8)  # of the latest exchanges

    @property
    def _short_task_s(self) -> float:
        return max(SHORT_TASK_S, min(self._round_trips_s, default=0.0))

    @property
    def hold_s(self) -> float:
        """How long a prefetched task may wait for a slot."""
        return max(PREFETCH_HOLD_S, 4 * self._short_task_s)

    def record_round_trip(self, seconds: float) -> None:
        """Note how long an exchange has taken."""
        self._round_trips_s.append(min(seconds, ROUND_TRIP_S_MAX))

    @property
    def used(self) -> int:
        """The number of slots that are taken or promised. It may exceed ``size``."""
        return len(self.running) + len(self.queued) + self.abandoned

    def record_duration(self, seconds: float) -> None:
        """Note how long a task has taken."""
        duration = min(seconds / self._short_task_s, _DURATION_MAX)
        self._duration += _SMOOTHING * (duration - self._duration)

    def take_startable(self) -> Claim | None:
        """Return the next queued claim, if a slot is free or lent."""
        active = sum(not run.awaited for run in self.running.values()) if self.queued else self.size
        return self.queued.popleft()[0] if active + self.abandoned < self.size else None

    def take_overdue(self, now: float) -> list[Claim]:
        """Return the queued claims that must be released by ``now``."""
        overdue = []
        while self.queued and self.queued[0][1] <= now:
            overdue.append(self.queued.popleft()[0])
            self._duration = _DURATION_MAX
        return overdue

    def wanted(self, free: int, limit: int) -> Wanted:
        """Return what to claim, with at most ``limit`` of each sort. ``free`` may be negative."""
        waiting = [run for run in reversed(self.running.values()) if run.awaited]
        prefetch = 0
        if self._duration < 1 and not waiting and not self.abandoned:
            work_s = max(PREFETCH_WORK_S, 2 * self._short_task_s)
            affordable = self.size * work_s / max(self._duration * self._short_task_s, 1e-6)
            prefetch = min(int(affordable), self._prefetch_max, limit) + min(free, 0)
        lent = max(0, min(len(waiting) + min(free, 0), limit))
        awaited = [task_id for run in waiting for task_id in run.awaited] if lent else []
        return Wanted(max(0, min(free, limit)), max(0, prefetch), lent, tuple(awaited[:limit]))
