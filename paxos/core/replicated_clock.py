"""Replicated time: what a leader stamps its batches with.

A stamp has two parts. *Elapsed time* is for durations: while one node leads it rises by that node's
own clock, and whatever is done to anybody's time of day, it neither jumps nor goes back. The
*calendar* is the lower median of the voters' times of day, so that one wrong clock among three
moves it by nothing; it jumps when they are put right.

The calendar is kept as its lead over elapsed time, which changes only when it is wrong by more than
``CORRECTION_MIN``: so it does not flicker with every reading, and a state machine can remember the
few moments at which it jumped. Agreement depends on none of this.
"""

from __future__ import annotations

from collections.abc import Set
from typing import NamedTuple

from paxos.core.ids import Instant, Voter

CORRECTION_MIN = 100_000
"""The calendar is put right when it is wrong by more than this, in microseconds."""

WALL_MAX = 2**62
"""No later time of day is believed: stamps must stay within what a message can hold."""


class Moment(NamedTuple):
    """Both parts of a stamp, in microseconds."""

    time: int
    calendar: int


class ReplicatedClock:
    """What one node knows of time: as it follows, and as it leads."""

    def __init__(self) -> None:
        self._offsets: dict[Voter, int] = {}  # time of day minus my elapsed time, microseconds
        self._applied = Moment(0, 0)  # the latest stamp that this node has applied
        self._applied_at = 0  # when it had, by its own elapsed time
        self._began = 0  # replicated time minus my elapsed time, while I lead
        self._lead = 0  # calendar minus replicated time, likewise

    def read(self, voter: Voter, wall: int, now: Instant) -> None:
        """Note that the voter's time of day was ``wall`` (microseconds) just now."""
        self._offsets[voter] = min(wall, WALL_MAX) - now.elapsed

    def applied(self, moment: Moment, now: Instant) -> None:
        """Note the latest stamp that this node has applied."""
        if moment != self._applied:
            self._applied, self._applied_at = moment, now.elapsed

    def lead(self, voters: Set[Voter], now: Instant) -> None:
        """Go on from the latest stamp applied: fixed here, for as long as this node leads.

        What has passed since then is what this node's own clock has measured, or what the calendar
        says if that is more: this node may have applied the stamp late, or all may have been down.
        """
        self._offsets = {v: offset for v, offset in self._offsets.items() if v in voters}
        time, calendar = self._applied
        self._lead = calendar - time
        self._began = time - self._applied_at
        wall = self._wall(voters, 1)
        if wall is not None:
            self._began = max(self._began, wall - self._lead)

    def moment(self, voters: Set[Voter], latest: int, now: Instant) -> Moment:
        """Return the stamp of a batch that this node, leading, proposes now.

        Args:
            voters: Whose times of day count; without those of a majority the calendar runs on as it
                is. Learners answer too, and who voted once and was removed has answered.
            latest: Replicated time as this node has applied it.
            now: This node's clocks.
        """
        time = self.time(latest, now)
        wall = self._wall(voters, len(voters) // 2 + 1)
        if wall is not None and abs(wall - self._began - self._lead) > CORRECTION_MIN:
            self._lead = wall - self._began
        return Moment(time, max(0, time + self._lead))

    def time(self, latest: int, now: Instant) -> int:
        """Return the first part of ``moment`` alone."""
        # What an earlier leader proposed may be ahead: by a little, but by any amount if its stamp
        # had one part. Time goes on from there.
        self._began = max(self._began, latest - now.elapsed)
        return self._began + now.elapsed

    def stamp(self, voters: Set[Voter], latest: int, now: Instant) -> int:
        """Return the stamp in one part, for a log without a calendar: the time of day.

        Args:
            voters: See ``moment``; without a majority's times of day the stamp is ``latest``.
            latest: See ``moment``.
            now: This node's clocks.
        """
        # Should the log get a calendar while this node leads, time goes on from here.
        self._began = latest - now.elapsed
        wall = self._wall(voters, len(voters) // 2 + 1)
        return latest if wall is None else max(0, wall + now.elapsed)

    def _wall(self, voters: Set[Voter], least: int) -> int | None:
        """Return the lower median of the voters' offsets, if ``least`` of them are known."""
        offsets = sorted([offset for voter, offset in self._offsets.items() if voter in voters])
        return None if len(offsets) < least else offsets[(len(offsets) - 1) // 2]
