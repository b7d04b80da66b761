"""The replicated clock, with which a leader timestamps its batches.

A timestamp has two parts. *Elapsed time*, also called replicated time, measures durations. It
follows the current leader's elapsed-time clock, and while that node leads, no wall-clock adjustment
makes it jump or go back. The *calendar* is the date and time of day. It is the lower median of the
voters' wall clocks, so one wrong clock out of three cannot skew it. It jumps when those clocks are
corrected.

The calendar is stored as an offset from elapsed time. The offset changes only when the calendar is
off by more than ``CORRECTION_MIN``. The calendar therefore does not jitter, and a state machine can
record its few jumps. Consensus does not depend on this clock.
"""

from __future__ import annotations

from collections.abc import Set
from typing import NamedTuple

from paxos.core.ids import Instant, Voter

CORRECTION_MIN = 100_000
"""The calendar is corrected when it is off by more than this many microseconds."""

WALL_MAX = 2**62
"""Wall-clock readings are capped at this value, so that timestamps always fit in a message."""


class Moment(NamedTuple):
    """The two parts of a timestamp, in microseconds."""

    time: int
    calendar: int


class ReplicatedClock:
    """One node's replicated clock state, as a follower and as the leader."""

    def __init__(self) -> None:
        self._offsets: dict[Voter, int] = {}  # wall clock minus local elapsed time, in microseconds
        self._applied = Moment(0, 0)  # the latest timestamp that this node has applied
        self._applied_at = 0  # the local elapsed time when it was applied
        self._began = 0  # replicated time minus local elapsed time, while leading
        self._lead = 0  # calendar minus replicated time, while leading

    def read(self, voter: Voter, wall: int, now: Instant) -> None:
        """Record a current reading of a voter's wall clock, in microseconds."""
        self._offsets[voter] = min(wall, WALL_MAX) - now.elapsed

    def applied(self, moment: Moment, now: Instant) -> None:
        """Record the latest timestamp that this node has applied."""
        if moment != self._applied:
            self._applied, self._applied_at = moment, now.elapsed

    def lead(self, voters: Set[Voter], now: Instant) -> None:
        """Start leading: continue replicated time from the latest applied timestamp.

        The time since that timestamp is estimated in two ways: by this node's clock since it
        applied the timestamp, and by the voters' wall clocks. The larger estimate is used, because
        this node may have applied the timestamp late, or the whole cluster may have been down.
        """
        self._offsets = {v: offset for v, offset in self._offsets.items() if v in voters}
        time, calendar = self._applied
        self._lead = calendar - time
        self._began = time - self._applied_at
        wall = self._wall(voters, 1)
        if wall is not None:
            self._began = max(self._began, wall - self._lead)

    def moment(self, voters: Set[Voter], latest: int, now: Instant) -> Moment:
        """Return the timestamp for a batch that this leader proposes now.

        Args:
            voters: The nodes whose wall clocks count, which excludes readings from learners and
                removed voters. The calendar is corrected only with readings from a majority.
            latest: The latest replicated time that this node has applied.
            now: This node's clocks.
        """
        time = self.time(latest, now)
        wall = self._wall(voters, len(voters) // 2 + 1)
        if wall is not None and abs(wall - self._began - self._lead) > CORRECTION_MIN:
            self._lead = wall - self._began
        return Moment(time, max(0, time + self._lead))

    def time(self, latest: int, now: Instant) -> int:
        """Return only the elapsed-time part of ``moment``."""
        # An earlier leader's timestamp may be slightly ahead of this clock, or far ahead if it was
        # a plain wall-clock timestamp. Continue from that timestamp, so that time never goes back.
        self._began = max(self._began, latest - now.elapsed)
        return self._began + now.elapsed

    def stamp(self, voters: Set[Voter], latest: int, now: Instant) -> int:
        """Return a plain wall-clock timestamp, for feature levels below ``FEATURE_CALENDAR``.

        Args:
            voters: See ``moment``. Without readings from a majority, the result is ``latest``.
            latest: See ``moment``.
            now: This node's clocks.
        """
        # If an upgrade enables calendar time while this node leads, replicated time continues from
        # ``latest``.
        self._began = latest - now.elapsed
        wall = self._wall(voters, len(voters) // 2 + 1)
        return latest if wall is None else max(0, wall + now.elapsed)

    def _wall(self, voters: Set[Voter], least: int) -> int | None:
        """Return the lower median of the voters' wall-clock offsets.

        Return None if fewer than ``least`` offsets are known.
        """
        offsets = sorted([offset for voter, offset in self._offsets.items() if voter in voters])
        return None if len(offsets) < least else offsets[(len(offsets) - 1) // 2]
