"""The disk budget of an edge's send queues and of its history.

An edge frees space by writing: an upload adds to the log, and only a new snapshot lets it delete
the log and older snapshots. Queues that had filled the disk could therefore never drain. So the
space beside three log segments is divided into four shares: one for each of the two snapshots that
are kept, one for the next snapshot, and one for the log until then.

History is the only part of a snapshot that the edge can do without. It gets what the copy and the
queues leave of half a share, and so never counts against the queues.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from paxos.storage.deferred_start import SEGMENT_BYTES
from paxos.storage.snapshots import parse_snapshot_name

_SEGMENTS = 3  # the one that was just closed, the current one and the preallocated one
_SHARES = 4

QUEUE_BYTES_MIN: Final = 2 * 1024 * 1024
"""The smallest budget above 0. The largest command fits it."""

DISK_BYTES_MIN: Final = _SEGMENTS * SEGMENT_BYTES + (_SHARES + 1) * QUEUE_BYTES_MIN
"""The free space that a new edge needs for the smallest budget and a small copy."""


class DiskUsage(NamedTuple):
    """The sizes in an edge's directory, in bytes.

    Attributes:
        free: The free space, including what an unfinished snapshot has taken of it.
        log: All files but snapshots.
        snapshots: Each finished snapshot.
    """

    free: int
    log: int
    snapshots: tuple[int, ...]

    @property
    def share(self) -> int:
        """The largest snapshot that the disk can sustain."""
        return (self.free + self.log + sum(self.snapshots) - _SEGMENTS * SEGMENT_BYTES) // _SHARES

    @property
    def snapshot_budget(self) -> int:
        """The size up to which history may fill a snapshot."""
        return min(self.share, self.free) // 2

    @property
    def unchecked_bytes_max(self) -> int:
        """How much the edge may write before it measures again."""
        return max(QUEUE_BYTES_MIN, min(self.share, self.free)) // 8

    def queue_budget(self, copy_bytes: int) -> int:
        """Return what the queues may take in a snapshot beside the copy, or 0 for a full disk."""
        if min(self.share, self.free) - copy_bytes < QUEUE_BYTES_MIN:
            return 0
        # Less than a share is free if another program has just filled the disk.
        room = self.free - SEGMENT_BYTES - 2 * self.unchecked_bytes_max
        return max(QUEUE_BYTES_MIN, min(self.share, room) - copy_bytes)

    def needs_snapshot(self, state_bytes: int) -> bool:
        """Return whether space is short, and a snapshot both fits and frees some.

        Args:
            state_bytes: The size of the snapshot without its history.
        """
        state_bytes = max(state_bytes, self.snapshot_budget)
        is_short = self.free < 2 * SEGMENT_BYTES + self.share * 3 // 2
        has_closed_segment = self.log > 2 * SEGMENT_BYTES + QUEUE_BYTES_MIN
        has_shrunk = max(self.snapshots, default=0) > state_bytes * 9 // 8 + QUEUE_BYTES_MIN
        return is_short and state_bytes < self.free and (has_closed_segment or has_shrunk)


def measure_disk(directory: Path) -> DiskUsage:
    """Measure the directory of an edge's log. Blocking."""
    unfinished, log, snapshots = 0, 0, []
    for path in directory.iterdir():
        with suppress(FileNotFoundError):  # it was just deleted or renamed
            size = path.stat().st_size
            if parse_snapshot_name(path.name) is not None:
                snapshots.append(size)
            elif path.name.startswith("snapshot-"):
                unfinished += size
            else:
                log += size
    return DiskUsage(shutil.disk_usage(directory).free + unfinished, log, tuple(snapshots))
