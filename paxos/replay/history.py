"""The contents of a data directory that a replay needs: snapshots, decided values and results."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from paxos.core.consensus.records import Held, replay
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.replay.record import ResultsRecord, read_record, value_checksum
from paxos.storage.read_only import read_directory


@dataclass(frozen=True, slots=True)
class History:
    """What a node has stored.

    Attributes:
        directory: The data directory.
        entries: The log entries above the compaction point.
        snapshots: The snapshots, oldest first.
        latest: The snapshot that the node starts from, if any.
        record: The results record.
        is_corrupt: Whether part of the log or a snapshot is corrupt.
    """

    directory: Path
    entries: dict[Slot, Held]
    snapshots: tuple[SnapshotName, ...]
    latest: SnapshotName | None
    record: ResultsRecord
    is_corrupt: bool

    def iter_decided_values(self, slot: Slot) -> Iterator[tuple[Slot, Value]]:
        """Yield the decided values that follow ``slot`` without a gap.

        The log learns of a decision only with a later write, so it does not mark its last slots as
        decided. Such a slot counts if the record shows that the node applied the same value.
        """
        while (entry := self.entries.get(slot := slot + 1)) is not None:
            recorded = self.record.entries.results.get(slot)
            if not entry.decided and (
                recorded is None or recorded.checksum != value_checksum(entry.value)
            ):
                return
            yield slot, entry.value

    def starting_snapshots(self) -> list[SnapshotName | None]:
        """Return the snapshots from which the log leads to the latest state, oldest first.

        None stands for the empty state before slot 1.
        """
        through = 0 if self.latest is None else self.latest.through
        older_snapshots = (None, *(name for name in self.snapshots if name.through < through))
        usable_snapshots = [
            name
            for name in older_snapshots
            if through
            and any(s == through for s, _ in self.iter_decided_values(snapshot_slot(name)))
        ]
        return [*usable_snapshots, self.latest]


def snapshot_slot(snapshot: SnapshotName | None) -> Slot:
    """Return the last slot that a starting point covers."""
    return 0 if snapshot is None else snapshot.through


def read_history(directory: Path) -> History:
    """Read a data directory without modifying it. Its node may be running. Blocking.

    Raises:
        StorageError: The path is not a data directory, or its log is unreadable.
        OSError: A file cannot be read.
    """
    stored = read_directory(directory)
    loaded = stored.loaded
    return History(
        directory,
        replay(loaded.records, compacted_through=loaded.compacted_through).held,
        stored.snapshots,
        loaded.snapshot,
        read_record(directory, stored.identity.cluster),
        loaded.damage is not None,
    )
