"""The slots that a set of files can restore, computed from their names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from paxos.archive.format import FileInfo
from paxos.archive.owner import Gap
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.ids import Slot
from paxos.input.quantities import timestamp_text


class RestorableRange(NamedTuple):
    """Consecutive slots that can all be restored, and their times in microseconds since 1970."""

    first: Slot
    last: Slot
    since: int
    until: int

    def __str__(self) -> str:
        start = describe_point(self.first, self.since)
        return f"{start} to {describe_point(self.last, self.until)}"


def describe_point(slot: Slot, time: int) -> str:
    """Return a slot and its time, both in the form that ``--until`` accepts."""
    return f"{timestamp_text(time)} (slot {slot})" if time else f"slot {slot}"


def restorable_ranges(files: Iterable[FileInfo]) -> list[RestorableRange]:
    """Return the ranges in order. Each begins at a snapshot or at slot 1."""
    ranges: list[RestorableRange] = []
    starts = ((each.last if each.is_snapshot else each.first - 1, each) for each in files)
    furthest = FileInfo(0, 0, 0, 0, 0)  # a log file may begin before a snapshot, and end after it
    for start, file in sorted(starts):
        furthest = max(furthest, file)
        if file.first <= 1 and not (ranges and start <= ranges[-1].last):
            ranges.append(RestorableRange(max(start, 1), start, file.earliest, file.latest))
        if ranges and start <= (current := ranges[-1]).last < furthest.last:
            until = furthest.latest or current.until
            ranges[-1] = current._replace(last=furthest.last, until=until)
    return ranges


def log_chain(files: Iterable[FileInfo], after: Slot, through: Slot) -> Iterator[FileInfo]:
    """Yield the fewest log files that continue from ``after`` to ``through``, or to a gap."""
    logs = [each for each in files if each.first and each.last > after]
    logs.sort(key=attrgetter("first"), reverse=True)
    while after < through:
        candidates = []
        while logs and logs[-1].first <= after + 1:
            candidates.append(logs.pop())
        if not candidates or (best := max(candidates)).last <= after:
            return
        yield best
        after = best.last


def find_gaps(
    ranges: Sequence[RestorableRange], first: Slot, since: int, through: Slot
) -> list[Gap]:
    """Return the gaps between ``ranges``, and before them if they begin after the slot ``first``.

    Args:
        ranges: What can be restored.
        first: The first slot that should be restorable, or 0 if that is unknown.
        since: Its time.
        through: Later slots may still be uploaded, so they are no gap.
    """
    start = [RestorableRange(first, first - 1, since, since)] if first else []
    return [
        (before.until or before.since, after.since)
        for before, after in pairwise([*start, *ranges])
        if before.last + 1 < after.first <= through + 1
    ]


def expiry_base(snapshots: Iterable[FileInfo], cutoff: Moment) -> FileInfo | None:
    """Return the newest snapshot before ``cutoff``. Nothing before it has to be kept.

    It must be that old by both replicated time and the calendar, so neither a monotonic clock nor
    the wall clocks can expire files by jumping.
    """
    old = (s for s in snapshots if 0 < s.tag <= cutoff.time and s.latest <= cutoff.calendar)
    return max(old, default=None)
