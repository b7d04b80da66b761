"""The mapping from times to slots, and the reading of slots, in a source that may have gaps.

A time means the state before the first batch that is later. A time that cannot be mapped with
certainty is an error, never the nearest slot.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from paxos.archive.coverage import describe_point, log_chain, restorable_ranges
from paxos.archive.errors import HistoryCorrupt, HistoryTooNew, HistoryUnavailable
from paxos.archive.format import Entry, FileInfo, Header
from paxos.archive.points import LATEST, Point, parse_point
from paxos.archive.sources import Source
from paxos.codec.newer_format import NewerFormat
from paxos.core.ids import Slot
from paxos.input.quantities import timestamp_text

CLOCK_CORRECTION_US_MAX = 5_000_000
"""A busy cluster often corrects its calendar by less. A time then means its first occurrence."""

DOWNLOADS_IN_FLIGHT_MAX = 8
"""Log files are small, so a replay would otherwise spend its time waiting for requests."""

_IDLE_ARCHIVE_ADVICE = (
    "An idle or stopped cluster archives nothing new. For the newest state, leave the time out"
    f" (or, on a node, set PAXOS_RESTORE={LATEST})."
)

_NOT_IN_LOG_YET = (
    "is not in the archive's log yet, although a snapshot includes it. If the cluster is running,"
    " try again in a few seconds. Otherwise that part of the log is lost."
)


class Timeline:
    """The usable files of a source.

    Attributes:
        source: The source.
        files: Its files, except those that have turned out to be corrupt.
        last: The last slot that any of its files claims to have.
        log_end: Like ``last``, but without the snapshots of an archive. A node uploads snapshots
            and the log independently, so the log may not have reached the newest snapshot yet.
        skipped: For each corrupt file, its name and what is wrong with it.
    """

    def __init__(self, source: Source) -> None:
        self.source = source
        self.files = list(source.files)
        self.last = max((file.last for file in self.files), default=0)
        logged = (file.last for file in self.files if not (file.is_snapshot and source.archived))
        self.log_end = max(logged, default=0)
        self.skipped: list[str] = []
        self._too_new = ""

    def skip(self, file: FileInfo, error: Exception) -> None:
        """Stop using a file that is corrupt or too new. Other files may still cover its slots."""
        self.files.remove(file)
        self.skipped.append(f"{file.key}: {error}")
        if isinstance(error, NewerFormat):
            self._too_new = self.skipped[-1]

    def unreachable(self, slot: Slot, reason: str) -> HistoryUnavailable:
        """Return the error for ``slot``, which names the nearest points that can be restored."""
        if self._too_new:  # then nothing is lost, and an earlier point would discard writes
            return HistoryTooNew(f"{self.source.location}: {self._too_new}")
        ranges = restorable_ranges(self.files)
        lines = [f"{self.source.location}: {reason}", *self.skipped]
        if before := [each for each in ranges if each.last < slot]:
            point = describe_point(before[-1].last, before[-1].until)
            lines.append(f"The last time before that which can be restored is {point}.")
        if after := [each for each in ranges if each.first >= slot]:
            point = describe_point(after[0].first, after[0].since)
            lines.append(f"The first time after that which can be restored is {point}.")
        if others := self.source.others:
            lines += ["To use another cluster of the archive, name it:", *map(str, others)]
        is_corrupt = self.skipped or self.source.is_corrupt or (before and slot <= self.log_end)
        return (HistoryCorrupt if is_corrupt else HistoryUnavailable)("\n".join(lines))

    def resolve(self, point: Point | None, *, is_start: bool = False) -> Slot:
        """Return the last slot at or before a point, or for a start, the first at or after it.

        Args:
            point: None means the end, or for a start, the first slot that can be replayed.
            is_start: Whether the point begins a range.
        """
        ranges = restorable_ranges(self.files) if is_start else []
        first = ranges[0].first + all(file.first != 1 for file in self.files) if ranges else 1
        if point is None or (is_start and str(point) in ("0", "1")):
            if self.source.is_corrupt and not is_start:
                raise self.unreachable(self.last + 1, "it is corrupt, so its end is unknown")
            return first if is_start else self._check_slot(self.last)
        slot, time = parse_point(point)
        if slot is not None:
            return self._check_slot(slot)
        if ranges and time <= ranges[0].since:
            return first
        return self._slot_at(time - 1) + 1 if is_start else self._slot_at(time)

    def _check_slot(self, slot: Slot) -> Slot:
        if not 1 <= slot <= self.last:
            raise self.unreachable(slot, f"there is no slot {slot}")
        return slot

    def _slot_at(self, time: int) -> Slot:
        points: list[tuple[Slot, int]] = []
        for file in [each for each in self.files if each.latest]:
            if file.earliest <= time < file.latest:
                try:
                    entries = self.source.read_log(file)[1]
                except HistoryCorrupt as error:
                    self.skip(file, error)
                else:
                    points += [(entry.slot, entry.time) for entry in entries if entry.time]
            elif file.latest <= time:
                points.append((file.last, file.latest))
            else:
                points.append((file.first or file.last, file.earliest))
        later = min((slot for slot, at in points if at > time), default=self.last + 1)
        earlier = max((slot for slot, at in points if at <= time), default=0)
        repeated = [at for slot, at in points if later <= slot <= earlier]
        text = timestamp_text(time)
        if repeated and max(repeated) - min(repeated) > CLOCK_CORRECTION_US_MAX:
            raise HistoryUnavailable(
                f"{text} is ambiguous, because the cluster's clock was set back: slot {later} is"
                f" later, and slot {earlier} is not. Give a slot instead; `paxos inspect SOURCE"
                f" --since {later} --until {earlier}` lists the commands"
            )
        before, before_time = max((each for each in points if each[0] < later), default=(0, 0))
        if not before:
            raise self.unreachable(0, f"it begins after {text}")
        if before_time == time:
            return before
        if later > self.last:
            reason = f"it ends before {text}"
            # Only an archive follows a cluster, and a corrupt file may be why it seems to end.
            if self.source.archived and not self.skipped:
                reason += f".\n{_IDLE_ARCHIVE_ADVICE}"
            raise self.unreachable(later, reason)
        return self._first_batch_from(later) - 1

    def _first_batch_from(self, slot: Slot) -> Slot:
        """Skip the no-ops at the start of a log file. Its name has only the first batch's time."""
        for file in self.files:
            if file.first == slot < file.last and file.latest:
                try:
                    entries = self.source.read_log(file)[1]
                except HistoryCorrupt:
                    continue  # the state before that file is the same, and does not need it
                return next(entry.slot for entry in entries if entry.time)
        return slot

    def read(self, after: Slot, through: Slot) -> Iterator[tuple[Header, list[Entry]]]:
        """Yield log files that continue from ``after`` to ``through``. They may overlap."""
        with ThreadPoolExecutor(DOWNLOADS_IN_FLIGHT_MAX) as pool:
            chain = log_chain(self.files, after, through)
            while files := list(islice(chain, DOWNLOADS_IN_FLIGHT_MAX)):
                for file, download in [(f, pool.submit(self.source.read_log, f)) for f in files]:
                    try:
                        contents = download.result()
                    except HistoryCorrupt as error:
                        self.skip(file, error)
                        chain = log_chain(self.files, after, through)
                        break
                    yield contents
                    after = file.last
        if after < through:
            state = "is missing" if after < self.log_end else _NOT_IN_LOG_YET
            raise self.unreachable(
                after + 1, f"slot {through} cannot be restored, because slot {after + 1} {state}"
            )
