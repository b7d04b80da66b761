"""The applied slots that a node has not yet seen in the archive.

A busy node compacts its log within seconds, and a slow archive must not delay that. The backlog
therefore keeps its own references to the values, and drops the oldest ones when it is full.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from operator import attrgetter
from typing import TYPE_CHECKING

from paxos.archive.format import Entry, FileInfo
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot
from paxos.replay.record import value_checksum

if TYPE_CHECKING:
    from paxos.core.replica import Replica

BACKLOG_BYTES_MAX = 64 * 1024 * 1024
"""The memory that an outage of the archive may use. Beyond it, slots are missed."""

ENTRY_OVERHEAD_BYTES = 400
"""The memory of an entry besides its commands."""

FILE_BYTES_MAX = 4 * 1024 * 1024
"""A log file ends at this size, so that one upload stays short."""

IDLE_DELAY_S = 60.0
"""The extra wait of a slot without commands, which only advances the clock."""


class HistoryConflict(PaxosError):
    """The archive has another value for a slot than this node."""


class Backlog:
    """A bounded queue of entries, in the order of their slots. It may have gaps.

    Attributes:
        missed_since: The earliest monotonic time since which the archive may lack a slot that
            is not in the queue, or None. Only ``SnapshotUploads`` resets it, once a listing shows
            that both ``after`` and ``unseen_through`` can be restored.
        unseen_through: The last slot that this node applied without capturing it. It is beyond
            ``after`` while the queue has a gap.
        urgent_through: Up to this slot, ``IDLE_DELAY_S`` does not apply.
    """

    def __init__(self) -> None:
        # The entries, each with the time when it was applied. They leave only from the front.
        self._queue: deque[tuple[Entry, float]] = deque()
        # The memory of the queue's entries. No call leaves it above ``BACKLOG_BYTES_MAX``.
        self._size = 0
        # The last slot that was queued or counted as unseen. Neither ``after``, ``unseen_through``
        # nor any slot in the queue is beyond it.
        self._captured_through: Slot = 0
        # The entry that left last, archived or dropped. If the next file continues it, that file
        # records its checksum, so that a replay notices files from two histories.
        self._last_removed: Entry | None = None
        self.missed_since: float | None = None
        self.unseen_through: Slot = 0
        self.urgent_through: Slot = 0

    @property
    def after(self) -> Slot:
        """The slot before the first one that this node can still upload."""
        return self._queue[0][0].slot - 1 if self._queue else self._captured_through

    def capture(self, replica: Replica, now: float) -> None:
        """Add the slots whose results may now leave. Call it after each event loop iteration."""
        executor = replica.executor
        acceptor = replica.acceptor
        through = replica.confirmation.released_through
        if through <= self._captured_through:
            return
        if acceptor.compacted_through > self._captured_through:  # a snapshot has replaced them
            self.unseen_through = self._captured_through = min(acceptor.compacted_through, through)
            self.mark_missed(now)
        for slot in range(self._captured_through + 1, through + 1):
            held = acceptor.entry_at(slot)
            if held is None or not held.decided:
                self.unseen_through = slot
                self.mark_missed(now)
                continue
            self.append(Entry(slot, held.value, executor.results_digest_at(slot) or b""), now)
        self._captured_through = through

    def append(self, entry: Entry, now: float) -> None:
        """Add a slot that was applied at ``now``."""
        if entry.slot > self._captured_through + 1:
            self.unseen_through = entry.slot - 1
            self.mark_missed(now)
        self._captured_through = entry.slot
        self._queue.append((entry, now))
        self._size += len(entry.value.commands) + ENTRY_OVERHEAD_BYTES
        while self._size > BACKLOG_BYTES_MAX:
            self.mark_missed(self._queue[0][1])
            self._remove_first()

    def mark_missed(self, since: float) -> None:
        """Note that the archive may need a snapshot."""
        if self.missed_since is None or since < self.missed_since:
            self.missed_since = since

    def _remove_first(self) -> Entry:
        self._last_removed = entry = self._queue.popleft()[0]
        self._size -= len(entry.value.commands) + ENTRY_OVERHEAD_BYTES
        return entry

    def lag(self, now: float) -> float:
        """Return the age in seconds of the oldest write that the archive may lack."""
        oldest = next((at for entry, at in self._queue if entry.value.has_content), now)
        return now - (oldest if self.missed_since is None else min(oldest, self.missed_since))

    def is_due(self, now: float, delay_s: float) -> bool:
        """Whether a slot has waited for ``delay_s``, or a full file for each second of it."""
        if not self._queue or not delay_s or self._size >= delay_s * FILE_BYTES_MAX:
            return bool(self._queue)
        has_command = next((at for entry, at in self._queue if entry.value.has_content), now)
        idle_delay_s = IDLE_DELAY_S if self.after >= self.urgent_through else 0.0
        return now - min(has_command, self._queue[0][1] + idle_delay_s) >= delay_s

    def remove_archived(self, files: Iterable[FileInfo]) -> None:
        """Remove the leading entries that these log files hold.

        Raises:
            HistoryConflict: A file comes from another history with the same cluster ID.
        """
        for file in sorted(files, key=attrgetter("first")):
            while self._queue and file.first <= self._queue[0][0].slot <= file.last:
                entry = self._remove_first()
                if entry.slot == file.last and value_checksum(entry.value) != file.tag:
                    raise HistoryConflict(f"it has another value in slot {entry.slot}")

    def remove_range(self, first: Slot, last: Slot) -> bool:
        """Remove the leading entries that a peer has archived. Return whether there were any."""
        count = len(self._queue)
        while self._queue and first <= self._queue[0][0].slot <= last:
            self._remove_first()
        return len(self._queue) < count

    def next_file(self, files: Iterable[FileInfo], purge_slot: Slot) -> tuple[list[Entry], int]:
        """Return the leading entries up to a gap or one of ``files``, and ``Header.previous``."""
        # A file expires with its last slot, so none may continue past a purge.
        after = self.after
        starts = {purge_slot + 1, *(file.first for file in files)}
        entries: list[Entry] = []
        size = 0
        for slot, (entry, _) in enumerate(self._queue, after + 1):
            if entries and (entry.slot != slot or slot in starts or size >= FILE_BYTES_MAX):
                break
            entries.append(entry)
            size += len(entry.value.commands) + ENTRY_OVERHEAD_BYTES
        previous = self._last_removed
        is_known = previous is not None and previous.slot == after
        return entries, value_checksum(previous.value) if previous and is_known else -1
