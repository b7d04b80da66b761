"""A segment log that can be loaded on a full disk. Only an edge's single replica may use it.

A replica normally cannot start on a full disk. It needs a new segment, and it must win an election
to learn whether the last slots in its log were decided. This log keeps the records of that election
in memory, and reports them as durable. That is safe only because no other node votes, and because
the caller accepts no client until it has called ``stop_deferring``: if the process dies, nobody has
seen the lost ballot. From then on the log reports a full disk. Once there is space, it writes the
deferred records ahead of all later ones.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from pathlib import Path

from paxos.core.consensus.records import Record
from paxos.storage.base import Identity, StorageFull
from paxos.storage.directory import lock_directory
from paxos.storage.disk import Disk, Lock, RealDisk
from paxos.storage.recovery import LogScan
from paxos.storage.segments import SMALL_SEGMENT_BYTES, SegmentStorage

SEGMENT_BYTES = SMALL_SEGMENT_BYTES
"""An edge's segment size, for small disks."""


def open_deferred_start_storage(directory: Path, expected: Identity) -> DeferredStartStorage:
    """Open a log and lock its directory; see ``open_segments``."""
    disk = RealDisk(directory)
    lock, identity = lock_directory(disk, directory, expected)
    return DeferredStartStorage(disk, directory, identity, lock)


class DeferredStartStorage(SegmentStorage):
    """A segment log that defers the writes of its startup while the disk is full."""

    def __init__(self, disk: Disk, directory: Path, identity: Identity, lock: Lock) -> None:
        super().__init__(disk, directory, identity, lock, SEGMENT_BYTES)
        self._startup_lock = threading.Lock()  # ``reserve`` runs in another thread
        self._startup_scan: LogScan | None = None  # set until this run's first segment exists
        self._deferred_records: list[Record] = []
        self._is_deferring = True

    @property
    def is_waiting_for_space(self) -> bool:
        """Whether the disk has been full ever since the log was loaded."""
        return self._startup_scan is not None

    def stop_deferring(self) -> None:
        """Report no more records as durable unless they are. Call this before serving clients."""
        self._is_deferring = False

    @property
    def room_bytes(self) -> int:
        """See ``SegmentStorage.room_bytes``."""
        if self._startup_scan is None:
            return super().room_bytes
        return SEGMENT_BYTES if self._is_deferring else 0

    def _rewrite_last_batch(self, scan: LogScan) -> None:
        try:
            super()._rewrite_last_batch(scan)
        except StorageFull:
            self._startup_scan = scan

    def _start_segment_bytes(self, used_bytes: int) -> int:
        """Prefer deferring to a segment that is too small for the election."""
        size = super()._start_segment_bytes(used_bytes)
        return max(size, SEGMENT_BYTES) if self._is_deferring else size

    def append(self, records: Sequence[Record]) -> None:
        """See ``SegmentStorage.append``."""
        with self._startup_lock:
            if self._startup_scan is None:
                super().append(records)
            else:
                self._deferred_records += records

    def sync(self) -> None:
        """See ``SegmentStorage.sync``."""
        with self._startup_lock:
            is_started = self._startup_scan is None
        if is_started:
            super().sync()
        elif not self._is_deferring:
            raise self._disk_full_error(SEGMENT_BYTES)

    def reserve(self) -> None:
        """Start this run's first segment if that was deferred; see ``SegmentStorage.reserve``."""
        with self._startup_lock:
            if self._startup_scan is not None:
                self._require_usable()
                super()._rewrite_last_batch(self._startup_scan)
                super().append(self._deferred_records)
                self._startup_scan, self._deferred_records = None, []
        super().reserve()
