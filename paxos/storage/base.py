"""The storage interface: a write-ahead log (WAL) with snapshots.

A log belongs to one node and is written by one process, one batch at a time. ``append`` stages
records and ``sync`` makes them durable together (group commit).

Durability contract: when ``sync`` returns, every record appended before it survives SIGKILL and
power loss. When it raises ``StorageFailed``, the process must exit without retrying and without
sending any message that depends on those records.

Back ends are blocking objects that do not use trio. The runtime decides which thread calls them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from paxos.core.consensus.records import Record
from paxos.core.errors import PaxosError
from paxos.core.ids import NodeId, Slot
from paxos.core.messages import SnapshotName

SLOT_UNBOUNDED: Slot = 2**63 - 1
"""Marks a range of lost slots as open-ended. Compare with it, but never iterate up to it."""


class Identity(NamedTuple):
    """The cluster, node and incarnation that own a data directory.

    ``cluster`` is the cluster ID in lowercase hex. ``incarnation`` is generated at random when the
    directory is created, and never changes.
    """

    cluster: str
    node: NodeId
    incarnation: int


class StorageError(PaxosError):
    """Base class of storage errors. The message names the file and the fix."""


class StorageFailed(StorageError):
    """A write or fsync of reserved space failed. The process must exit and never retry."""


class StorageFull(StorageError):
    """The disk is full. Nothing was lost or made durable; call ``reserve`` again later."""


class DirectoryInUse(StorageError):
    """Another process has locked the data directory."""


class WrongIdentity(StorageError):
    """The data directory has no identity, or that of another node, cluster or incarnation."""


class DataDamaged(StorageError):
    """Durable data is corrupt. The message names the file and the affected data."""


@dataclass(frozen=True, slots=True)
class Damage:
    """The data that a corrupt log has lost.

    Attributes:
        unknown: Inclusive ranges of slots whose contents may be lost, sorted and disjoint. A range
            may be long, or end at ``SLOT_UNBOUNDED``.
        hides_promise: Whether a promise or an accepted ballot may be lost. If so, the log rejects
            further records, and the node must be replaced and never vote again.
        findings: One human-readable line per corrupt location: file, offset and problem.
    """

    unknown: tuple[tuple[Slot, Slot], ...]
    hides_promise: bool
    findings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Loaded:
    """The result of ``load``: all records in the order they became durable, and any corruption."""

    records: Sequence[Record]
    damage: Damage | None
    snapshot: SnapshotName | None = None
    compacted_through: Slot = 0


class SnapshotWriter(Protocol):
    """A snapshot that is being written. Existing durable data is untouched until ``finish``.

    Only one thread may use it at a time. That need not be the thread that appends and syncs.
    """

    @property
    def size(self) -> int:
        """Bytes written so far."""

    @property
    def digest(self) -> bytes:
        """The data's 16-byte BLAKE2b digest, to verify a download before ``finish``."""

    def write(self, data: bytes) -> None:
        """Append data to the snapshot, syncing periodically so that ``finish`` is quick.

        Raises:
            StorageFull: The disk is full. No durable data is lost; call ``abandon``.
            StorageFailed: The disk failed. Fatal.
        """

    def finish(self) -> SnapshotName:
        """Publish the snapshot as the latest: checksum, fsync, rename, then fsync the directory.

        Raises:
            StorageFull: As for ``write``.
            StorageFailed: As for ``write``.
        """

    def abandon(self) -> None:
        """Delete the unfinished snapshot."""


class Storage(Protocol):
    """A node's write-ahead log and snapshots."""

    identity: Identity

    @property
    def sync_method(self) -> str:
        """The mechanism that makes a batch durable, for logging. It depends on the platform."""

    @property
    def disk_bytes(self) -> int:
        """Bytes the log occupies on disk, reserved space included."""

    @property
    def room_bytes(self) -> int:
        """Bytes that can be appended before ``reserve`` must allocate more space.

        While this is too small for a full batch, the runtime stops voting (``DiskFull``), so a full
        disk is detected before a write. A write can still fail on a file system that does not honor
        preallocated space. This property is then 0 until ``reserve`` succeeds.
        """

    def load(self) -> Loaded:
        """Read the whole log and discard a torn last batch. Call once, before ``append``.

        The returned records are durable, even if the previous process was killed between writing
        and syncing them. If corruption may have destroyed a promise, the log is still read, but
        every later ``append`` and ``sync`` raises.

        Raises:
            StorageFull: There is not enough disk space to start writing.
            DataDamaged: No usable data remains, for example no valid header.
        """

    def append(self, records: Sequence[Record]) -> None:
        """Stage records for the next ``sync``, after those already staged. Performs no I/O."""

    def sync(self) -> None:
        """Make all staged records durable as one batch. Does nothing if none are staged.

        Raises:
            StorageFailed: A write or fsync failed. Fatal; all later writes are rejected.
            StorageFull: The reserved space ran out and no more could be allocated. The records stay
                staged and must not be acted on. Call ``sync`` again once ``room_bytes`` is
                positive.
        """

    def reserve(self) -> None:
        """Preallocate disk space if less than one segment is left. Blocking.

        May run in a thread concurrently with ``append`` and ``sync``. Those two must be called by
        one thread at a time.

        Raises:
            StorageFull: The disk is full. Call again later.
            StorageFailed: The disk failed. Fatal.
        """

    @property
    def snapshots(self) -> tuple[SnapshotName, ...]:
        """The durable snapshots, oldest first. At most the latest two are kept."""

    def begin_snapshot(self, through: Slot) -> SnapshotWriter:
        """Start a snapshot of the state at slot ``through``. At most two may be in progress.

        Raises:
            StorageFull: The disk is full.
            StorageFailed: The disk failed. Fatal.
        """

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        """Read ``length`` bytes of a durable snapshot, or fewer at its end. Thread-safe.

        Raises:
            LookupError: The snapshot does not exist or has been deleted.
            DataDamaged: The requested bytes are corrupt.
        """

    def compact(self, through: Slot) -> None:
        """Allow the records of slots at or below ``through`` to be discarded.

        A durable snapshot must cover those slots. The call is fast and runs on the same thread as
        ``append``. A later ``reserve`` deletes the segments, oldest first, once a durable batch in
        a retained segment has recorded the compaction.
        """

    def close(self) -> None:
        """Unlock the data directory. Staged records that were not synced are discarded."""
