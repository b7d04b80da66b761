"""Compaction of the log on demand, for a disk that holds little more than two snapshots.

A node frees space by writing: only a new snapshot lets it delete log segments. A log that has taken
the space of that snapshot can therefore never shrink again. So if the next segment would leave too
little for the next snapshot, the node does the following first, and stops once space suffices:

1. It compacts the log through its latest snapshot, without the tail that it keeps for slow peers.
2. It takes a snapshot, or downloads one if it is far behind, and repeats step 1. That snapshot may
   take the space of the older one; see ``SnapshotFiles.delete_older``.

The segment is then allocated even if these steps have failed, because the state may be too large
for the disk, and must accept the deletions that shrink it. Only then may the log take the space of
the older snapshot.

Every step is ordinary compaction, which waits for a durable snapshot and for peers that download
one. Meanwhile the log fills its current segment, and at worst reports a full disk until the end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from paxos.core.events import DeadlinePassed, SnapshotSpoilt
from paxos.storage.base import StorageFull
from paxos.support import simulation

if TYPE_CHECKING:
    from paxos.core.ids import Slot
    from paxos.core.replica import Replica
    from paxos.runtime.disk.log_writer import LogWriter
    from paxos.runtime.disk.snapshots.store import EmitEvent
    from paxos.runtime.disk.snapshots.tasks import SnapshotTasks
    from paxos.storage.segments import SegmentStorage

POLL_INTERVAL_S = 0.02

STALL_TIMEOUT_S = 3.0
"""How long a full log waits for a step that makes no progress.

For example, a snapshot begins only once its results are confirmed, and that may need a write.
"""

RETRY_GAIN_BYTES = 1024 * 1024
"""A failed snapshot of an unchanged state is repeated once this much more space is free."""

_Wait = Callable[[Callable[[], bool]], Awaitable[None]]

_WAIT_REASON = "the log is waiting for a snapshot, which needs the remaining space"


class SpaceReclaimer:
    """Reserves space for one node's log, and compacts the log first if space is short.

    Args:
        replica: The node's replica.
        storage: The node's storage.
        writer: Makes compactions durable.
        snapshots: The node's snapshot tasks.
        emit: Queues an event for the replica.
        is_witness: Whether the node has no state to save.
        has_queued_events: Whether the replica has yet to handle a queued event.
    """

    def __init__(
        self,
        replica: Replica,
        storage: SegmentStorage,
        writer: LogWriter,
        snapshots: SnapshotTasks,
        emit: EmitEvent,
        *,
        is_witness: bool,
        has_queued_events: Callable[[], bool],
    ) -> None:
        self._is_witness = is_witness
        self._has_queued_events = has_queued_events
        self._replica = replica
        self._storage = storage
        self._writer = writer
        self._snapshots = snapshots
        self._emit = emit
        self._last_failure = (-1, 0)  # the applied slot, and the space that a snapshot had

    async def reserve(self, reserve: Callable[[], None], on_wait: Callable[[str], bool]) -> None:
        """Call ``reserve`` in a thread, once that leaves space for a snapshot or nothing helps.

        Args:
            reserve: Allocates the next segment. Blocking.
            on_wait: Called repeatedly while the log waits, with the reason. Returns whether the
                log is full.

        Raises:
            StorageFull: The disk is full. Call again later.
            StorageFailed: The storage failed. This is fatal.
        """
        if await simulation.run_in_thread(self._reserve_if_ample, reserve):
            return
        wait = partial(self._wait, partial(on_wait, _WAIT_REASON))
        while True:
            await self._discard_tail(wait)
            if await simulation.run_in_thread(self._reserve_if_ample, reserve):
                return
            if not await self._get_snapshot(wait):
                break
        try:
            await simulation.run_in_thread(reserve)
        except StorageFull:
            delete = self._storage.delete_older_snapshots
            if self._is_log_pinned or not await simulation.run_in_thread(delete):
                raise
            await simulation.run_in_thread(reserve)

    def _reserve_if_ample(self, reserve: Callable[[], None]) -> bool:
        """Reserve space unless it is short, and return whether it is reserved. Blocking."""
        self._storage.delete_compacted_segments()
        download = self._replica.snapshots.fetcher.name
        if self._storage.is_space_short(0 if download is None else download.size):
            return False
        try:
            reserve()
        except StorageFull:  # a quota does not show in the free space
            return False
        return True

    @property
    def _snapshot_slot(self) -> Slot:
        return self._replica.snapshots.digest.slot

    @property
    def _applied_slot(self) -> Slot:
        return self._replica.executor.applied_through

    @property
    def _is_log_pinned(self) -> bool:
        """After ``_discard_tail``, whether a peer is catching up from the older snapshot.

        Another snapshot would then free no segment, and would make the peer start over.
        """
        return self._replica.acceptor.compacted_through < self._snapshot_slot

    async def _discard_tail(self, wait: _Wait) -> None:
        """Durably compact the log through the latest snapshot, as far as downloads allow."""
        coordinator = self._replica.snapshots
        if (latest := coordinator.latest) is not None and latest not in self._storage.snapshots:
            self._emit(SnapshotSpoilt(latest))  # ``delete_older`` has found it corrupt
        elif self._replica.acceptor.compacted_through < self._snapshot_slot:
            coordinator.discard_log_through(self._snapshot_slot)
            self._wake_replica()
        await wait(lambda: self._writer.is_compacting)
        if self._storage.release_compacted_segments():
            self._writer.compact(self._replica.acceptor.compacted_through)
            self._wake_replica()
            await wait(lambda: self._writer.is_compacting)

    async def _get_snapshot(self, wait: _Wait) -> bool:
        """Wait for a snapshot if it would free a segment. Return whether there is a new one.

        Raises:
            StorageFull: The remaining space is kept for a download.
        """
        coordinator, before = self._replica.snapshots, self._snapshot_slot
        if self._storage.closed_through <= before or self._is_log_pinned:
            return False
        if not self._is_witness:
            # With nothing new to save, it has votes that it cannot apply, and may need a download.
            await wait(lambda: self._applied_slot <= before and coordinator.fetcher.name is None)
        space = await simulation.run_in_thread(self._storage.space_for_snapshot)
        if (download := coordinator.fetcher.name) is not None and download.size <= space:
            raise StorageFull(_WAIT_REASON)
        applied, (failed_slot, failed_space) = self._applied_slot, self._last_failure
        if self._snapshot_slot == before and not self._is_saving():
            if applied <= before or (
                applied == failed_slot and space < failed_space + RETRY_GAIN_BYTES
            ):
                return False
            coordinator.request_snapshot()
            self._wake_replica()
        await wait(lambda: self._snapshot_slot == before and self._is_saving())
        if self._snapshot_slot > before:
            return True
        space = await simulation.run_in_thread(self._storage.space_for_snapshot)
        self._last_failure = applied, space
        return False

    def _is_saving(self) -> bool:
        _, saving_slot, captured_slot = self._replica.snapshots.slots
        return bool(saving_slot or captured_slot)

    def _wake_replica(self) -> None:
        """Make the replica act on a request now. An idle one would wait for its next heartbeat."""
        self._emit(DeadlinePassed(self._writer.log_end))

    async def _wait(self, update_full: Callable[[], bool], is_busy: Callable[[], bool]) -> None:
        """Let the replica handle the queued events, then wait while a step makes progress."""
        last_progress, deadline = None, trio.current_time() + STALL_TIMEOUT_S
        while self._has_queued_events() or is_busy():
            progress = self._snapshots.save_progress
            if not update_full() or progress != last_progress:
                last_progress, deadline = progress, trio.current_time() + STALL_TIMEOUT_S
            elif trio.current_time() >= deadline:
                return
            await trio.sleep(POLL_INTERVAL_S)
