"""Stalls of a node's event loop and their causes, for the log, the status and the metrics.

A stall shows as a late heartbeat. Its cause is whatever took the most time since the previous one.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

from paxos.logging.rate_limit import LogRateLimiter

if TYPE_CHECKING:
    from paxos.core.limits import Timing
    from paxos.core.state_machine import Placement
    from paxos.logging.setup import NodeLog

STALL_MIN_S = 0.1
"""A shorter delay is no stall, and a shorter call is not slow."""

RECENT_S = 600.0
"""The period for which the status shows the longest stall of each cause."""

CAUSES = {
    "command": "a command or migration was running",
    "query": "a query or watch was running",
    "fsync": "the node waited for its disk",
    "node": "the node was computing, for example a snapshot or a garbage collection",
    "gil": "other threads of the process held the GIL",
    "paused": "the process was paused, or had no CPU",
}
"""The causes of a stall, by their name in the status and the metrics."""


class SlowCall(NamedTuple):
    """User code that has overrun. ``kind`` is "command" or "query", and ``name`` may be empty."""

    kind: str
    name: str
    seconds: float


class _Stall(NamedTuple):
    ended_at: float
    seconds: float
    call: str


class StallMonitor:
    """The stalls of one node.

    Args:
        log: The node's logger.
        timing: A stall of half an election timeout risks an election, and is logged.

    Attributes:
        inline_calls: The status of each call that ``on_kept_inline`` has seen, by its name. The
            names come from the code, so their number is bounded.
    """

    def __init__(self, log: NodeLog, timing: Timing) -> None:
        self.inline_calls: dict[str, dict[str, Any]] = {}
        self._log = log
        self._log_limiter = LogRateLimiter(log)
        self._warn_after_s = timing.election_timeout_s / 2
        self._counts = dict.fromkeys(CAUSES, 0)
        self._seconds = dict.fromkeys(CAUSES, 0.0)
        # Longest first. Each is the longest since the one before it.
        self._recent: dict[str, deque[_Stall]] = {cause: deque() for cause in CAUSES}
        self._readings = (time.thread_time(), time.process_time(), 0.0)

    def on_heartbeat(self, late_s: float, calls: list[SlowCall], sync_s: float, now: float) -> None:
        """Record a heartbeat. Call this in the node's thread.

        Args:
            late_s: How long it was overdue.
            calls: The user code that has overrun since the previous heartbeat.
            sync_s: The total time that the event loop has spent in fsync.
            now: The monotonic time.
        """
        before, self._readings = self._readings, (time.thread_time(), time.process_time(), sync_s)
        for call in calls:
            self.on_slow_call(call, now)
        self._log_limiter.flush(now)
        if late_s < STALL_MIN_S:
            return
        own_cpu_s, all_cpu_s, fsync_s = (a - b for a, b in zip(self._readings, before, strict=True))
        times = {
            "command": sum(call.seconds for call in calls if call.kind == "command"),
            "query": sum(call.seconds for call in calls if call.kind == "query"),
            "fsync": fsync_s,
            "gil": all_cpu_s - own_cpu_s,
        }
        times["node"] = own_cpu_s - times["command"] - times["query"]
        if times["gil"] > late_s / 2 and own_cpu_s < late_s / 10 and fsync_s < late_s:
            # Waiting for the GIL prolongs every call, and the return from every fsync.
            times["fsync"] = 0.0
        cause = max(times, key=times.__getitem__)
        if times[cause] < late_s / 4:
            cause = "paused"
        culprits = [call for call in calls if call.kind == cause]
        name = max(culprits, key=lambda call: call.seconds).name if culprits else ""
        self._record(cause, _Stall(now, late_s, name))

    def _record(self, cause: str, stall: _Stall) -> None:
        self._counts[cause] += 1
        self._seconds[cause] += stall.seconds
        recent = self._recent[cause]
        while recent and recent[-1].seconds <= stall.seconds:
            recent.pop()
        while recent and recent[0].ended_at < stall.ended_at - RECENT_S:
            recent.popleft()
        recent.append(stall)
        if stall.seconds > self._warn_after_s:
            call = {"call": stall.call} if stall.call else {}
            self._log.warning(
                "stood still",
                code="process_stalled",
                for_s=round(stall.seconds, 3),
                cause=cause,
                why=CAUSES[cause],
                **call,
            )

    def on_slow_call(self, call: SlowCall, now: float, *, in_background: bool = False) -> None:
        """Log a slow command or query, at most once per minute for each name."""
        if call.seconds >= STALL_MIN_S:
            self._log_limiter.warn(
                "slow command" if call.kind == "command" else "slow query",
                call.name or "the library's own code",
                now,
                code="slow_command" if call.kind == "command" else "slow_query",
                for_s=round(call.seconds, 3),
                in_background=in_background,
            )

    def on_kept_inline(self, placement: Placement, seconds: float) -> None:
        """Record a slow call that uses a shared object, and log the first of each name."""
        earlier = self.inline_calls.get(placement.call)
        self.inline_calls[placement.call] = {
            "call": placement.call,
            "shared_object": placement.shared_object,
            "declaration": placement.declaration,
            "max_s": max(round(seconds, 3), earlier["max_s"] if earlier else 0.0),
        }
        if earlier is None:
            self._log.warning(
                "slow call delays writes",
                code="slow_call_delays_writes",
                call=placement.call,
                for_s=round(seconds, 3),
                shared_object=placement.shared_object,
                fix=f"if that is thread-safe, declare {placement.declaration}",
            )

    def status(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the totals and the longest recent stall, for each cause that has occurred."""
        status = {}
        for cause, count in self._counts.items():
            if count:
                recent = (each for each in self._recent[cause] if each.ended_at >= now - RECENT_S)
                longest = next(recent, _Stall(now, 0.0, ""))
                status[cause] = {
                    "count": count,
                    "total_s": round(self._seconds[cause], 3),
                    "recent_max_s": round(longest.seconds, 3),
                    "call": longest.call,
                }
        return status
