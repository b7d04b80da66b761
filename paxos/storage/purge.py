"""The optional storage interface for a purge, which removes compacted data from the disk.

Compaction alone leaves records in a segment that also has later slots, or in SQLite's free pages.
A purge therefore *seals* the log: later records go elsewhere, so the sealed ones can be removed
completely once their slots are compacted. No record is ever rewritten, and none is removed earlier
than compaction allows.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Protocol, runtime_checkable

from paxos.core.ids import Slot
from paxos.storage.disk import Disk

_MARKER_PATTERN = re.compile(r"purged-(\d{1,19})")


@runtime_checkable
class Purgeable(Protocol):
    """A storage that can remove all traces of compacted slots.

    Attributes:
        sealed_through: The highest slot among the sealed records. It is None from ``seal`` until
            a ``sync`` has sealed them.
    """

    sealed_through: Slot | None

    @property
    def purged_through(self) -> Slot:
        """The slot of the last ``finish_purge``, also across restarts, or 0."""

    def seal(self) -> None:
        """Make the next ``sync`` seal the records so far. Call it like ``Storage.compact``."""

    @property
    def has_sealed_records(self) -> bool:
        """Whether some remain. After their compaction, ``sync`` and ``reserve`` remove them."""

    def finish_purge(self, slot: Slot) -> None:
        """Delete the snapshots before ``slot``, and record the purge. Blocking and thread-safe.

        Raises:
            StorageFull: The disk is full. Call again later.
            StorageFailed: The disk failed. Fatal.
        """


def read_marker(disk: Disk, directory: Path) -> Slot:
    """Return the slot of the last purge that was finished in a data directory, or 0."""
    matches = filter(None, map(_MARKER_PATTERN.fullmatch, disk.names(directory)))
    return max((int(match[1]) for match in matches), default=0)


def write_marker(disk: Disk, directory: Path, slot: Slot) -> None:
    """Record a finished purge in the name of an empty file, which cannot be torn."""
    disk.sync_directory(directory)  # the marker must not outlast a deletion that a power cut undoes
    for name in filter(_MARKER_PATTERN.fullmatch, disk.names(directory)):
        disk.remove(directory / name)
    disk.create(directory / f"purged-{slot}").close()
    disk.sync_directory(directory)
