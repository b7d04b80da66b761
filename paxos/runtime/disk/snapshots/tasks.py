"""The background tasks that save, download and serve a node's snapshots.

``SnapshotTasks`` routes effects and messages to the three tasks, and holds back incoming chunks
while disk writes lag behind the download. The replica makes all decisions about snapshots.

The tasks run outside the node's event loop iterations. An idle node therefore needs no extra
iterations to finish a snapshot, and a busy node does not spend time on the snapshot in every
iteration.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING

from paxos import codec
from paxos.core.effects import SaveSnapshot, StoreChunk
from paxos.core.events import Event, SnapshotSaved
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import SnapshotChunk, SnapshotName
from paxos.runtime.disk.snapshots.server import Fetcher, SnapshotServer
from paxos.runtime.disk.snapshots.store import EmitEvent, Progress, SnapshotFetcher, SnapshotSaver
from paxos.runtime.disk.snapshots.window import CHUNKS_IN_FLIGHT_MAX
from paxos.storage.memory import MemorySnapshot

if TYPE_CHECKING:
    from paxos.core.limits import Limits
    from paxos.core.serving.executor import Executor
    from paxos.core.snapshot import Snapshot
    from paxos.runtime.network.connections import ConnectionManager
    from paxos.runtime.options import NodeOptions
    from paxos.storage.base import Storage


class SnapshotTasks:
    """The snapshot work that runs outside a node's event loop iterations.

    Args:
        storage: The storage that holds the snapshots.
        options: The settings of the runtime.
        limits: The limits of the core.
        node: This node's ID, for logging.
        connections: The connections on which chunks are sent.
        emit: Queues an event for the replica.
        wake: Wakes the node's main task.
        executor_factory: See ``Executor.empty_copy``.
        is_wanted: Whether the replica is still downloading a snapshot.
    """

    def __init__(
        self,
        storage: Storage,
        options: NodeOptions,
        limits: Limits,
        node: NodeId,
        connections: ConnectionManager,
        emit: EmitEvent,
        wake: Callable[[], None],
        *,
        executor_factory: Callable[[], Executor | None],
        is_wanted: Callable[[SnapshotName], bool],
    ) -> None:
        self._connections = connections
        self.deferred_chunks: deque[tuple[Voter, SnapshotChunk]] = deque()
        self._emit = emit
        self._is_saving_temporary = False
        self._saver = SnapshotSaver(storage, options, node, self._on_save_ended)
        self._fetcher = SnapshotFetcher(
            storage, options, node, emit, wake, executor_factory, is_wanted=is_wanted
        )
        self._server = SnapshotServer(
            storage,
            options,
            limits.snapshot_chunk_bytes,
            node,
            send=self._send,
            unsent_bytes=self._unsent_bytes,
            emit=emit,
        )

    @property
    def tasks(self) -> tuple[Callable[[], Awaitable[None]], ...]:
        """The background tasks to start. Each runs until canceled."""
        return (self._saver.run, self._fetcher.run, self._server.run)

    # --- effects of the replica -------------------------------------------------------------------

    def save(self, effect: SaveSnapshot, *, is_temporary: bool) -> None:
        """Start saving a snapshot. A temporary one stays in memory until another is saved."""
        self._is_saving_temporary = is_temporary
        if is_temporary:
            memory = MemorySnapshot(
                effect.snapshot.head.through, lambda: sys.maxsize, self._server.keep_temporary
            )
            self._saver.save(effect.snapshot._replace(cache=None), memory)
            return
        self._fetcher.last_error = ""  # a node that has caught up may never download again
        self._saver.save(effect.snapshot)

    def _on_save_ended(self, event: Event) -> None:
        # Not earlier: a download continues from the stored snapshot if it has the same name.
        if isinstance(event, SnapshotSaved) and not self._is_saving_temporary:
            self._server.drop_temporary()
        self._emit(event)

    def save_cache(self, name: SnapshotName, snapshot: Snapshot) -> None:
        """After the restore of a stored snapshot, save the indexes that had to be built."""
        self._saver.save_cache(name, snapshot)

    def store(self, effect: StoreChunk) -> None:
        """Store a downloaded chunk."""
        self._fetcher.store(effect)

    def serve_peer(self, to: NodeId, name: SnapshotName, offset: int) -> None:
        """Send a chunk to a peer."""
        self._server.enqueue(Fetcher(False, to), name, offset)

    def drop_unfinished_before(self, slot: Slot) -> bool:
        """Try to end the work on snapshots before ``slot``. Return whether none is left."""
        self._server.drop_temporary()
        saving = self._saver.progress
        return self._fetcher.drop_before(slot) and (saving is None or saving.through >= slot)

    # --- requests and events from the network -----------------------------------------------------

    def serve_client(self, to: ClientId, name: SnapshotName, offset: int) -> None:
        """Send a chunk to a client. An offset at the end means that its download is complete."""
        if offset < name.size:
            self._server.enqueue(Fetcher(True, to), name, offset)

    def remove_peer(self, peer: NodeId) -> None:
        """Drop the download state of a peer that has disconnected."""
        self._server.remove_fetcher(Fetcher(False, peer))

    def remove_client(self, client: ClientId) -> None:
        """Drop the download state of a client that has disconnected."""
        self._server.remove_fetcher(Fetcher(True, client))

    def defer_chunk(self, peer: Voter, chunk: SnapshotChunk) -> bool:
        """Hold back an incoming chunk if disk writes are lagging. Return True if they are."""
        if not (self._fetcher.is_backlog_full or self.deferred_chunks):
            return False
        # A chunk beyond the sender's window is dropped, and requested again.
        if len(self.deferred_chunks) < CHUNKS_IN_FLIGHT_MAX:
            self.deferred_chunks.append((peer, chunk))
        return True

    def pop_deferred_chunks(self) -> Iterator[tuple[Voter, SnapshotChunk]]:
        """Yield the held-back chunks for as long as the disk keeps up."""
        while self.deferred_chunks and not self._fetcher.is_backlog_full:
            yield self.deferred_chunks.popleft()

    # --- status -----------------------------------------------------------------------------------

    @property
    def save_progress(self) -> Progress | None:
        """Progress of the snapshot being saved, if any."""
        return self._saver.progress

    @property
    def fetch_progress(self) -> Progress | None:
        """Progress of the snapshot being downloaded, if any."""
        return self._fetcher.progress

    @property
    def last_error(self) -> str:
        """Why the last save failed, or a download since then. Empty if neither did."""
        return self._saver.last_error or self._fetcher.last_error

    @property
    def served_bytes(self) -> int:
        """Total snapshot bytes sent to peers and clients."""
        return self._server.bytes_sent

    # --- sending ----------------------------------------------------------------------------------

    def _send(self, fetcher: Fetcher, chunk: SnapshotChunk) -> bool:
        frames = [codec.encode(chunk)]
        if fetcher.is_client:
            return self._connections.reply(fetcher.id, frames)
        return self._connections.send(fetcher.id, frames)

    def _unsent_bytes(self, fetcher: Fetcher) -> int:
        if fetcher.is_client:
            return self._connections.client_unsent_bytes(fetcher.id)
        return self._connections.peer_unsent_bytes(fetcher.id)
