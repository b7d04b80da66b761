"""A read-only report on the contents and integrity of a data directory.

Inspection takes no lock and uses the same validation as recovery, so it reports the same
corruption. If a node is running, its last batch may appear half-written; ``in_use_by`` indicates
that case.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import replay
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.storage.base import Damage, Identity
from paxos.storage.disk import Disk, RealDisk
from paxos.storage.read_only import read_directory
from paxos.storage.snapshot_cache import find_caches
from paxos.storage.snapshots import snapshot_file_size


@dataclass(frozen=True, slots=True)
class SegmentReport:
    """One segment file.

    The sequence numbers refer to its valid batches, and are 0 if it has none.
    """

    name: str
    bytes: int
    batches: int
    first_sequence: int
    last_sequence: int


@dataclass(frozen=True, slots=True)
class Inspection:
    """A summary of a data directory.

    Attributes:
        storage: ``segments`` or ``sqlite``.
        identity: The directory's owner.
        segments: The segment files, in order. Empty for SQLite.
        batches: The number of valid batches.
        records: The number of records by kind: ``accepted``, ``decided``, ``promised``, ``issued``,
            ``watermark``.
        slots: The lowest and highest stored slot, if any.
        decided: How many of the stored slots recovery considers decided.
        decided_through: The last slot of the contiguous decided prefix, which starts at slot 1 or
            after the snapshot.
        promised: The highest ballot promised.
        issued: The highest ballot issued.
        disk_bytes: The total size of the log, the snapshots and their caches.
        in_use_by: The ID of the live process named in the lock file. If set, the last batch may
            still be in flight.
        torn: One line per incomplete last batch that recovery would discard.
        damage: The lost data, or None if the log and snapshots are intact.
        snapshot: The snapshot that a restart would restore.
        snapshots: The snapshots not known to be corrupt, oldest first. Only the latest was fully
            verified.
        compacted_through: Records at or below this slot may have been discarded.
        oldest_segment: Segments before this one may have been deleted. 0 for SQLite.
    """

    storage: str
    identity: Identity
    segments: tuple[SegmentReport, ...]
    batches: int
    records: dict[str, int]
    slots: tuple[Slot, Slot] | None
    decided: int
    decided_through: Slot
    promised: Ballot
    issued: Ballot
    disk_bytes: int
    in_use_by: int | None
    torn: tuple[str, ...]
    damage: Damage | None
    snapshot: SnapshotName | None = None
    snapshots: tuple[SnapshotName, ...] = ()
    compacted_through: Slot = 0
    oldest_segment: int = 1

    @property
    def is_intact(self) -> bool:
        """Whether all durable data is intact."""
        return self.damage is None


def inspect(directory: Path, *, disk: Disk | None = None) -> Inspection:
    """Inspect a segment or SQLite data directory without modifying it.

    Raises:
        WrongIdentity: The path is not a data directory.
        DataDamaged: The identity file is corrupt, or the database is unreadable.
        StorageError: The data is in the format of another version.
    """
    disk = RealDisk() if disk is None else disk
    stored = read_directory(directory, disk=disk)
    loaded = stored.loaded
    recovered = replay(loaded.records)
    entries = recovered.held
    decided = sum(each.decided for each in entries.values())
    through = loaded.compacted_through
    if loaded.snapshot is not None:
        through = max(through, loaded.snapshot.through)
    while through + 1 in entries and entries[through + 1].decided:
        through += 1
    kinds = Counter(
        type(record).__name__.removesuffix("Record").lower() for record in loaded.records
    )
    return Inspection(
        storage=stored.storage,
        identity=stored.identity,
        segments=tuple(
            SegmentReport(
                each.name, each.bytes, each.batches, each.first_sequence, each.last_sequence
            )
            for each in stored.segments
        ),
        batches=stored.batches,
        records=dict(sorted(kinds.items())),
        slots=(min(entries), max(entries)) if entries else None,
        decided=decided,
        decided_through=through,
        promised=recovered.promised,
        issued=recovered.issued,
        disk_bytes=stored.log_bytes
        + sum(snapshot_file_size(each.size) for each in stored.snapshots)
        + sum(find_caches(disk, directory).values()),
        in_use_by=stored.in_use_by,
        torn=stored.torn,
        damage=loaded.damage,
        snapshot=loaded.snapshot,
        snapshots=stored.snapshots,
        compacted_through=loaded.compacted_through,
        oldest_segment=stored.oldest_segment,
    )
