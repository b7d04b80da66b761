"""Preallocation of disk space for the write-ahead log (WAL), and disk-full detection.

A background task calls ``Storage.reserve`` in a thread, which allocates space ahead of the log and
deletes what compaction made obsolete. The node passes ``DiskSpaceKeeper.full`` to the replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from paxos.logging.setup import logger
from paxos.runtime.heap import trim_heap
from paxos.storage.base import StorageFull

if TYPE_CHECKING:
    from paxos.core.ids import NodeId
    from paxos.runtime.log_writer import Writer
    from paxos.storage.base import Storage

RESERVE_EVERY_BYTES = 1024 * 1024
"""Space is reserved again after this many bytes were written, which amortizes the cost."""


class DiskSpaceKeeper:
    """Keeps disk space reserved ahead of the log.

    Args:
        storage: The node's storage.
        writer: Provides the counts of written bytes and compactions.
        room_min: The disk is considered full below this many bytes of space.
        retry_s: Interval between retries while the disk is full, in seconds.
        node: This node's ID, for logging.
        changed: Called when ``full`` may have changed or a blocked write may proceed.
    """

    def __init__(
        self,
        storage: Storage,
        writer: Writer,
        room_min: int,
        retry_s: float,
        node: NodeId,
        changed: Callable[[], None],
    ) -> None:
        self._storage = storage
        self._writer = writer
        self._room_min = room_min
        self._retry_s = retry_s
        self._log = logger(node=node)
        self._changed = changed
        self._reserved_at = 0  # Writer.written_bytes at the last reservation
        self._compactions = 0  # Writer.compactions at the last reservation
        self._wanted = trio.Event()
        self.trims_heap = False
        """Whether to release memory after a compaction, which affects the whole process."""
        self.full = False
        """Whether there is too little space to persist another vote."""

    def look(self) -> None:
        """Request a reservation if one is due. Called after each write and each heartbeat."""
        writer = self._writer
        if (
            writer.written_bytes - self._reserved_at >= RESERVE_EVERY_BYTES
            or writer.compactions != self._compactions
            or self._storage.room_bytes < self._room_min
        ):
            self._reserved_at = writer.written_bytes
            self._compactions = writer.compactions
            self._wanted.set()

    async def run(self) -> None:
        """Reserve space in a thread: once at startup, then whenever ``look`` requests it.

        Raises:
            StorageFailed: The storage failed. This is fatal.
        """
        trimmed_at = 0
        while True:
            self._wanted = trio.Event()
            why = None
            try:
                await trio.to_thread.run_sync(self._storage.reserve)
            except StorageFull as error:
                why = str(error)
            room_bytes = self._storage.room_bytes
            full = room_bytes < self._room_min
            if full and why is None and self._writer.outstanding:
                # A write is in flight on another thread and may be switching to the reserved space,
                # so this reading is unreliable. Check again after the write.
                full = self.full
            self._note(full, why or f"only {room_bytes} bytes available")
            if self.trims_heap and trimmed_at != self._compactions:
                trimmed_at = self._compactions
                await trio.to_thread.run_sync(trim_heap)
            if why is None and not self.full:
                await self._wanted.wait()
            else:
                await trio.sleep(self._retry_s)

    def _note(self, full: bool, why: str) -> None:
        if full and not self.full:
            self._log.error("disk full", why=why)
        elif self.full and not full:
            self._log.info("disk has room again")
        self.full = full
        self._changed()
