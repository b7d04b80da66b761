"""The slots that a set of files can restore, computed from their names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import NamedTuple

from paxos.archive.format import FileInfo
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
