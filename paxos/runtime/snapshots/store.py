"""Writing of snapshots to disk: the node's own, and those downloaded from peers.

Invariants: ``SnapshotSaved`` and ``SnapshotFetched`` are emitted only after the snapshot is
durable, and a download is accepted only if it matches the size and digest in its name. The replica
decides when to take a snapshot and which to download.

State machines are not thread-safe, so they are serialized in the node's thread, in short slices
between event loop iterations. Disk writes run in worker threads. So does the restore of a large
download, if it can go into separate instances.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

import trio

from paxos.codec import snapshot as snapshot_format
from paxos.core.effects import StoreChunk
from paxos.core.errors import PaxosError, ensure
from paxos.core.events import (
    Event,
    SnapshotFetched,
    SnapshotNotSaved,
    SnapshotSaved,
    SnapshotSpoilt,
)
from paxos.core.ids import NodeId, Slot
from paxos.core.messages import SnapshotName
from paxos.core.snapshot import Snapshot, SnapshotPart
from paxos.logging.setup import logger
from paxos.runtime.redaction import SNAPSHOT_FAILED
from paxos.storage.base import DataDamaged, StorageFull

if TYPE_CHECKING:
    from paxos.core.executor import Executor
    from paxos.runtime.options import NodeOptions
    from paxos.storage.base import SnapshotWriter, Storage

PIECE_BYTES = 1024 * 1024
"""Bytes passed to the writer thread at a time, enough to amortize the thread switch."""

BACKLOG_MAX = 8
"""Downloaded chunks that may wait for the disk. At this limit, no more chunks are accepted."""

HEAD_BYTES_MAX = 1024 * 1024
"""A generous upper bound on the size of a snapshot's header."""

INLINE_BYTES_MAX = 1024 * 1024
"""A downloaded snapshot up to this size is restored in the event loop, in about 20 ms."""

Tell = Callable[[Event], None]
"""Queues an event for the replica."""


class Progress(NamedTuple):
    """The progress of saving or downloading a snapshot.

    The fields are the snapshot's last slot, the bytes written so far, and the total size if known.
    """

    through: Slot
    bytes_done: int
    bytes_all: int | None


def stored_snapshot(storage: Storage, name: SnapshotName) -> Snapshot:
    """Open a durable snapshot. The header is read now, and the parts on demand.

    Raises:
        LookupError: The snapshot does not exist.
        DataDamaged: The data is corrupt. Later reads may raise this too.
        SnapshotInvalid: This release cannot read the snapshot's format.
    """

    def read_at(offset: int, length: int) -> bytes:
        return storage.read_snapshot(name, offset, length)

    return snapshot_format.read(name.size, read_at)


class SnapshotSaver:
    """Executes ``SaveSnapshot`` effects one at a time, in slices that keep the node responsive.

    Args:
        storage: The storage to write to.
        options: The length of a slice and of the pause after it.
        node: This node's ID, for logging.
        tell: Notified of the outcome.
    """

    def __init__(self, storage: Storage, options: NodeOptions, node: NodeId, tell: Tell) -> None:
        self._storage = storage
        self._slice_s = options.snapshot_slice_s
        self._pause_s = options.snapshot_pause_s
        self._tell = tell
        self._log = logger(node=node)
        self._wanted: Snapshot | None = None
        self._bell = trio.Event()
        self._through: Slot = 0
        self._bytes_done = 0
        self.trouble = ""
        """Why the last snapshot could not be saved, or empty if it was saved."""

    @property
    def progress(self) -> Progress | None:
        """Progress of the snapshot being saved, if any."""
        if self._wanted is None:
            return None
        return Progress(self._wanted.head.through, self._bytes_done, None)

    def save(self, snapshot: Snapshot) -> None:
        """Start saving a snapshot. ``SnapshotSaved`` or ``SnapshotNotSaved`` follows."""
        ensure(self._wanted is None, "a second snapshot while one is being saved")
        self._wanted = snapshot
        self._bytes_done = 0
        self._bell.set()

    async def run(self) -> None:
        """Save the requested snapshots until canceled.

        Raises:
            StorageFailed: The storage failed. This is fatal.
        """
        while True:
            await self._bell.wait()
            self._bell = trio.Event()
            assert self._wanted is not None
            event = await self._save(self._wanted)
            self._wanted = None
            self._tell(event)

    async def _save(self, snapshot: Snapshot) -> Event:
        through = snapshot.head.through
        began = trio.current_time()
        self._log.info("snapshot begins", through=through)
        writer: SnapshotWriter | None = None
        try:
            writer = await trio.to_thread.run_sync(self._storage.begin_snapshot, through)
            pieces = snapshot_format.encode(snapshot)
            while (piece := await self._next_piece(pieces)) is not None:
                await trio.to_thread.run_sync(writer.write, piece)
                self._bytes_done += len(piece)
            name = await trio.to_thread.run_sync(writer.finish)
        except (StorageFull, _MachineFailed) as error:
            self.trouble = str(error)
            self._log.error("snapshot not saved", through=through, why=self.trouble)
            if writer is not None:
                await trio.to_thread.run_sync(writer.abandon)
            return SnapshotNotSaved(through)
        except trio.Cancelled:
            if writer is not None:
                writer.abandon()
            raise
        self.trouble = ""
        took_s = round(trio.current_time() - began, 3)
        self._log.info("snapshot saved", through=through, size=name.size, took_s=took_s)
        return SnapshotSaved(name)

    async def _next_piece(self, pieces: Iterator[bytes]) -> bytes | None:
        """Serialize the data for one write, pausing between slices. Return None at the end."""
        gathered = bytearray()
        while len(gathered) < PIECE_BYTES:
            # Use real time, not trio's clock, to limit how long the CPU is held.
            until = time.perf_counter() + self._slice_s
            try:
                for each in pieces:
                    gathered += each
                    if len(gathered) >= PIECE_BYTES or time.perf_counter() >= until:
                        break
                else:
                    return bytes(gathered) if gathered else None
            except MemoryError:
                raise
            except Exception as error:
                # A bug in a state machine's snapshot code need not stop the node. The text is
                # truncated, because every status response repeats it.
                raise _MachineFailed(
                    f"{SNAPSHOT_FAILED}{type(error).__name__}: {error!s:.1000}"
                ) from error
            if len(gathered) < PIECE_BYTES:
                await trio.sleep(self._pause_s)
        return bytes(gathered)


class _MachineFailed(Exception):
    """A state machine raised an exception while it was being serialized."""


class _Incoming:
    """A partially downloaded snapshot."""

    __slots__ = ("first", "name", "size", "writer")

    def __init__(self, name: SnapshotName, writer: SnapshotWriter) -> None:
        self.name = name
        self.writer = writer
        self.size = 0
        self.first = bytearray()
        """The first bytes of the snapshot, which contain the header."""

    def write(self, data: bytes) -> None:
        """Append data. Blocking."""
        self.writer.write(data)
        self.size += len(data)
        if len(self.first) < HEAD_BYTES_MAX:
            self.first += data[: HEAD_BYTES_MAX - len(self.first)]

    def flaw(self) -> str:
        """Validate the completed download. Return the problem, or an empty string."""
        if self.size != self.name.size:
            return f"it has {self.size} bytes, not {self.name.size}"
        if self.writer.digest != self.name.digest:
            return "its digest does not match the advertised digest"
        first = bytes(self.first)
        try:
            head = snapshot_format.read(
                self.name.size, lambda start, length: first[start : start + length]
            ).head
        except snapshot_format.SnapshotInvalid as error:
            return str(error)
        if head.through != self.name.through:
            return f"it ends at slot {head.through}, not {self.name.through}"
        return ""


class SnapshotFetcher:
    """Executes ``StoreChunk`` effects: writes downloaded chunks and validates the snapshot.

    Args:
        storage: The storage to write to.
        options: The retry interval for a full disk.
        node: This node's ID, for logging.
        tell: Notified of the outcome.
        room_made: Called whenever the backlog shrinks.
        blank: See ``Executor.blank``.
    """

    def __init__(
        self,
        storage: Storage,
        options: NodeOptions,
        node: NodeId,
        tell: Tell,
        room_made: Callable[[], None],
        blank: Callable[[], Executor | None] = lambda: None,
    ) -> None:
        self._blank = blank
        self._storage = storage
        self._retry_s = options.disk_retry_s
        self._tell = tell
        self._room_made = room_made
        self._log = logger(node=node)
        self._waiting: deque[StoreChunk] = deque()
        self._bell = trio.Event()
        self._incoming: _Incoming | None = None
        self.trouble = ""
        """Why the last download failed, or empty if it succeeded."""

    @property
    def congested(self) -> bool:
        """Whether the backlog is full, so that no more chunks should be accepted."""
        return len(self._waiting) >= BACKLOG_MAX

    @property
    def progress(self) -> Progress | None:
        """Progress of the current download, if any."""
        incoming = self._incoming
        if incoming is None:
            return None
        return Progress(incoming.name.through, incoming.size, incoming.name.size)

    def store(self, chunk: StoreChunk) -> None:
        """Queue a chunk. After the last one, ``SnapshotFetched`` or ``SnapshotSpoilt`` follows."""
        self._waiting.append(chunk)
        self._bell.set()

    async def run(self) -> None:
        """Write the queued chunks until canceled.

        Raises:
            StorageFailed: The storage failed. This is fatal.
        """
        try:
            while True:
                await self._bell.wait()
                self._bell = trio.Event()
                while self._waiting:
                    chunk = self._waiting.popleft()
                    try:
                        await self._store(chunk)
                    except StorageFull as error:
                        await self._no_room(chunk.name, str(error))
                    self._room_made()
        finally:
            self._abandon()

    async def _store(self, chunk: StoreChunk) -> None:
        if chunk.offset == 0:
            self._abandon()
            writer = await trio.to_thread.run_sync(self._storage.begin_snapshot, chunk.name.through)
            self._incoming = _Incoming(chunk.name, writer)
        incoming = self._incoming
        if incoming is None or (incoming.name, incoming.size) != (chunk.name, chunk.offset):
            # A duplicate, or a chunk of an abandoned download.
            self._log.debug("piece of a snapshot out of order", chunk=str(chunk))
            return
        await trio.to_thread.run_sync(incoming.write, chunk.data)
        if incoming.size >= incoming.name.size:
            await self._conclude(incoming)

    async def _conclude(self, incoming: _Incoming) -> None:
        name = incoming.name
        self.trouble = incoming.flaw()
        if self.trouble:
            self._log.error("fetched snapshot spoilt", through=name.through, why=self.trouble)
            self._abandon()
            self._tell(SnapshotSpoilt(name))
            return
        written = await trio.to_thread.run_sync(incoming.writer.finish)
        self._incoming = None
        ensure(written == name, f"the snapshot {name} was stored as {written}")
        try:
            snapshot = stored_snapshot(self._storage, name)
        except (LookupError, DataDamaged) as error:
            # Newer local snapshots have superseded it, or the disk has corrupted it.
            self.trouble = str(error)
            self._log.error("fetched snapshot is gone", through=name.through, why=self.trouble)
            self._tell(SnapshotSpoilt(name))
            return
        self._log.info("snapshot fetched", through=name.through, size=name.size)
        restored = await self._restore(snapshot) if name.size > INLINE_BYTES_MAX else None
        self._tell(SnapshotFetched(name, snapshot, restored))

    async def _restore(self, snapshot: Snapshot) -> Executor | None:
        """Restore a snapshot in a worker thread, while the node keeps voting and serving reads."""

        def parts() -> Iterator[SnapshotPart]:
            for part in snapshot.parts():
                trio.from_thread.check_cancelled()
                yield part

        executor = self._blank()
        if executor is None:
            return None
        try:
            await trio.to_thread.run_sync(executor.restore, Snapshot(snapshot.head, parts))
        except (PaxosError, LookupError) as error:
            # If the replica still needs this snapshot, it restores it and stops with this error.
            self._log.warning("the fetched snapshot could not be restored", why=str(error))
            return None
        return executor

    async def _no_room(self, name: SnapshotName, why: str) -> None:
        self.trouble = why
        self._log.error("no room for a fetched snapshot", through=name.through, why=why)
        self._abandon()
        # The replica restarts the download immediately, so delay the event to limit retries.
        await trio.sleep(self._retry_s)
        self._tell(SnapshotSpoilt(name))

    def _abandon(self) -> None:
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            incoming.writer.abandon()
