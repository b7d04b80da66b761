"""The interval in which each lease may expire, derived from the timestamps of the log.

A native lease expires exactly one TTL after its last renewal. A lease granted through etcd's API
gets its full TTL again after an outage. An outage shows in the log as a gap between timestamps. The
store samples the time, so a gap between ``IGNORED_GAP_MAX_US`` and ``OUTAGE_GAP_MIN_US`` may or may
not count.
"""

from __future__ import annotations

from dataclasses import dataclass

SECOND_US = 1_000_000
IGNORED_GAP_MAX_US = SECOND_US // 2
OUTAGE_GAP_MIN_US = SECOND_US
TTL_RESETS_MAX = 3
"""After this many outages without a renewal, a lease is extended only by the time that it lost."""


@dataclass(slots=True)
class LeaseTerm:
    """One lease since its last renewal. Times are replicated time, in microseconds.

    Attributes:
        ttl: The granted TTL.
        survives_outages: Whether outages extend it.
        renewed_at: When it was last granted or renewed.
        earliest_expiry: It must not expire before this time.
        latest_expiry: It must expire in the first slot that reaches this time.
        outages_min: The number of gaps that the store must have noticed.
        outages_max: The number of gaps that the store may have noticed.
    """

    ttl: int
    survives_outages: bool
    renewed_at: int
    earliest_expiry: int
    latest_expiry: int
    outages_min: int = 0
    outages_max: int = 0

    @classmethod
    def start(cls, now: int, ttl: int, survives_outages: bool) -> LeaseTerm:
        """Return the term of a lease that is granted or renewed at ``now``."""
        return cls(ttl, survives_outages, now, now + ttl, now + ttl)

    def apply_time_gap(self, before: int, now: int) -> None:
        """Account for two consecutive timestamps of the log."""
        gap, reset_expiry = now - before, now + self.ttl
        if not self.survives_outages or gap <= IGNORED_GAP_MAX_US:
            return
        self.latest_expiry = (
            reset_expiry
            if self.outages_min < TTL_RESETS_MAX
            else min(reset_expiry, self.latest_expiry + gap)
        )
        if gap > OUTAGE_GAP_MIN_US:
            extended_expiry = min(reset_expiry, self.earliest_expiry + gap - IGNORED_GAP_MAX_US)
            self.earliest_expiry = (
                reset_expiry if self.outages_max < TTL_RESETS_MAX else extended_expiry
            )
            self.outages_min += 1
        self.outages_max += 1
