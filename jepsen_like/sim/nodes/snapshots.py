"""Incremental saving, serving and fetching of snapshots on a simulated node.

``SnapshotIO`` performs ``SaveSnapshot``, ``ServeSnapshot`` and ``StoreChunk`` as the runtime
does. A snapshot is serialized in steps while the node keeps running, and is announced only once it
is durable. A fetched snapshot is verified against its size and digest.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.world import World
from paxos.codec import snapshot as snapshot_format
from paxos.core.effects import ServeSnapshot, StoreChunk
from paxos.core.events import (
    Event,
    SnapshotFetched,
    SnapshotNotSaved,
    SnapshotSaved,
    SnapshotSpoilt,
)
from paxos.core.ids import NodeId
from paxos.core.messages import PeerMessage, SnapshotChunk, SnapshotName
from paxos.core.snapshot import Snapshot
from paxos.storage.base import DataDamaged, StorageFailed, StorageFull

if TYPE_CHECKING:
    from jepsen_like.sim.nodes.disk import NodeDisk
    from paxos.storage.base import SnapshotWriter

CHUNKS_PER_STEP_CHOICES = (1, 1, 2, 5, 50)
"""Choices for the number of snapshot pieces serialized in one step."""

STEP_DELAY_MAX_S = 0.02
"""Maximum delay between steps."""

VERIFY_MAX_S = 0.5
"""Maximum time to verify a fetched snapshot, which in production can be gigabytes."""


def load_snapshot(disk: NodeDisk, name: SnapshotName) -> Snapshot:
    """Open a durable snapshot. Its parts are read from disk lazily."""

    def read_at(offset: int, length: int) -> bytes:
        return disk.read_snapshot(name, offset, length)

    return snapshot_format.read(name.size, read_at)


class SnapshotIO:
    """The snapshot I/O of one node process.

    Args:
        world: The simulation.
        rng: The random stream for delays and crash points.
        disk: Stores the snapshots.
        notify: Passes an event to the replica.
        send: Sends a message to a peer.
        fail: Crashes the process after a disk failure.
    """

    def __init__(
        self,
        world: World,
        rng: random.Random,
        disk: NodeDisk,
        notify: Callable[[Event], None],
        send: Callable[[NodeId, PeerMessage], None],
        fail: Callable[[], None],
    ) -> None:
        self.paused = False
        self._world = world
        self._rng = rng
        self._disk = disk
        self._notify = notify
        self._send = send
        self._fail = fail
        self._is_open = True
        # The snapshot being saved.
        self._pending_snapshot: Snapshot | None = None
        self._chunks: Iterator[bytes] = iter(())
        self._save_writer: SnapshotWriter | None = None
        self._is_finishing_save = False
        # The snapshot being fetched.
        self._incoming_name: SnapshotName | None = None
        self._incoming_writer: SnapshotWriter | None = None

    def crash(self) -> None:
        """Stop all I/O. A snapshot in its final fsync may still become durable."""
        self._is_open = False
        if self._is_finishing_save and self._save_writer is not None and self._rng.random() < 0.5:
            self._disk.finish_during_crash(self._save_writer, self._rng)

    def _call_later(self, delay: float, action: Callable[[], None]) -> None:
        self._world.after(delay, self._run, action)

    def _run(self, action: Callable[[], None]) -> None:
        if not self._is_open:
            return
        if self.paused:
            self._call_later(STEP_DELAY_MAX_S, action)
            return
        try:
            action()
        except StorageFailed:
            self._is_open = False
            self._fail()

    def _sample_sync_s(self) -> float:
        return self._rng.uniform(*self._world.plan.sync_s)

    # --- saving ---

    def save(self, snapshot: Snapshot) -> None:
        """Start saving a snapshot."""
        if self._pending_snapshot is not None:
            raise Violation(0, f"snapshot {snapshot.head.through} requested during another save")
        self._pending_snapshot = snapshot
        self._call_later(self._rng.random() * STEP_DELAY_MAX_S, self._begin_save)

    def _begin_save(self) -> None:
        if self._pending_snapshot is None:
            return
        try:
            self._save_writer = self._disk.begin_snapshot(self._pending_snapshot.head.through)
        except StorageFull:
            self._abort_save()
            return
        self._chunks = snapshot_format.encode(self._pending_snapshot)
        self._advance_save()

    def _advance_save(self) -> None:
        writer = self._save_writer
        if writer is None:
            return
        try:
            for _ in range(self._rng.choice(CHUNKS_PER_STEP_CHOICES)):
                piece = next(self._chunks, None)
                if piece is None:
                    self._is_finishing_save = True
                    self._call_later(self._sample_sync_s(), self._finish_save)
                    return
                writer.write(piece)
        except StorageFull:
            writer.abandon()
            self._abort_save()
            return
        self._call_later(self._rng.random() * STEP_DELAY_MAX_S, self._advance_save)

    def _finish_save(self) -> None:
        writer, self._save_writer, self._is_finishing_save = self._save_writer, None, False
        if writer is None:
            return
        try:
            name = writer.finish()
        except StorageFull:
            writer.abandon()
            self._abort_save()
            return
        self._pending_snapshot = None
        self._world.effects["snapshot saved"] += 1
        self._notify(SnapshotSaved(name))

    def _abort_save(self) -> None:
        snapshot = self._pending_snapshot
        self._pending_snapshot = None
        self._save_writer = None
        self._is_finishing_save = False
        if snapshot is not None:
            self._notify(SnapshotNotSaved(snapshot.head.through))

    # --- serving ---

    def serve(self, effect: ServeSnapshot) -> None:
        """Send a snapshot chunk after a random delay."""
        self._call_later(self._rng.random() * STEP_DELAY_MAX_S, lambda: self._serve(effect))

    def _serve(self, effect: ServeSnapshot) -> None:
        name, offset = effect.name, effect.offset
        limit = self._world.plan.limits.snapshot_chunk_bytes
        length = self._rng.choice((limit, limit, max(1, limit // 2)))
        try:
            data = self._disk.read_snapshot(name, offset, length)
        except LookupError:
            data = b""
        except DataDamaged:
            data = b""
            self._notify(SnapshotSpoilt(name))
        self._send(effect.to, SnapshotChunk(name, offset, data))

    # --- fetching ---

    def store(self, chunk: StoreChunk) -> None:
        """Store a chunk of a fetched snapshot."""
        name = chunk.name
        try:
            if chunk.offset == 0:
                self._begin_fetch(name)
            writer = self._incoming_writer
            if writer is None or name != self._incoming_name or chunk.offset != writer.size:
                return
            writer.write(chunk.data)
        except StorageFull:
            self._abort_fetch()
            self._notify(SnapshotSpoilt(name))
            return
        if writer.size >= name.size:
            verify_s = self._rng.choice((0.0, 0.0, VERIFY_MAX_S)) * self._rng.random()
            self._call_later(self._sample_sync_s() + verify_s, lambda: self._finish_fetch(name))

    def _begin_fetch(self, name: SnapshotName) -> None:
        self._abort_fetch()
        self._incoming_writer = self._disk.begin_snapshot(name.through)
        self._incoming_name = name

    def _abort_fetch(self) -> None:
        writer, self._incoming_writer, self._incoming_name = self._incoming_writer, None, None
        if writer is not None:
            writer.abandon()

    def _finish_fetch(self, name: SnapshotName) -> None:
        writer = self._incoming_writer
        if writer is None or name != self._incoming_name or writer.size < name.size:
            return
        if writer.size != name.size or writer.digest != name.digest:
            self._abort_fetch()
            self._notify(SnapshotSpoilt(name))
            return
        self._incoming_writer = self._incoming_name = None
        try:
            writer.finish()
        except StorageFull:
            writer.abandon()
            self._notify(SnapshotSpoilt(name))
            return
        try:
            snapshot = load_snapshot(self._disk, name)
        except LookupError:
            # Newer local snapshots have already replaced it.
            self._notify(SnapshotSpoilt(name))
            return
        self._world.effects["snapshot fetched"] += 1
        self._notify(SnapshotFetched(name, snapshot))
