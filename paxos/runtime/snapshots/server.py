"""The snapshot server: reads snapshots in a thread and sends them in chunks on request.

Three mechanisms keep a download from delaying heartbeats and votes, even on a slow link: a rate
limit shared by all downloads, backpressure from each send buffer, and a chunk size that adapts to
the speed of the link.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

import trio

from paxos.core.events import Event, SnapshotSpoilt
from paxos.core.ids import ClientId, NodeId
from paxos.core.messages import SnapshotChunk, SnapshotName
from paxos.logging.setup import logger
from paxos.storage.base import DataDamaged

if TYPE_CHECKING:
    from paxos.runtime.options import NodeOptions
    from paxos.storage.base import Storage

INITIAL_CHUNK_BYTES = 32 * 1024
"""Size of the first chunk of a download: about a quarter of a second at 1 Mbit/s."""

CHUNK_MIN_BYTES = 4 * 1024
"""Minimum chunk size on a slow link: 33 ms at 1 Mbit/s."""

CHUNK_TARGET_DURATION_S = 0.05
"""Target time to request, read, transfer and store a chunk: half a heartbeat interval."""

QUEUED_REQUESTS_MAX = 4
"""Maximum number of queued requests per fetcher. Excess requests are dropped and retried."""

RATE_LIMIT_BURST_S = 0.05
"""Burst allowance of the rate limit, in seconds at the full rate."""

OUTBOX_POLL_INTERVAL_S = 0.005
"""Polling interval while send buffers are full."""


class Fetcher(NamedTuple):
    """The receiver of a snapshot: a peer by node ID, or a client by connection ID."""

    is_client: bool
    id: NodeId | ClientId


class _Request(NamedTuple):
    name: SnapshotName
    offset: int


@dataclass(slots=True)
class _Download:
    """The chunk size and download state of one fetcher."""

    size: int = INITIAL_CHUNK_BYTES
    sent_at: float = 0.0
    expected: _Request | None = None
    """The request that is expected once the fetcher has received the previous chunk."""
    prefetched_chunk: tuple[_Request, bytes] | None = None
    """Read-ahead data for that request."""
    pending_requests: deque[_Request] = field(default_factory=deque)


class SnapshotServer:
    """Executes ``ServeSnapshot`` effects, and serves snapshot requests from clients.

    Args:
        storage: The storage that holds the snapshots.
        options: The rate limit and the send buffer limit.
        chunk_bytes_max: The maximum chunk size.
        node: This node's ID, for logging.
        send: Sends a chunk. Returns False if the fetcher has disconnected.
        unsent_bytes: Returns the bytes in a fetcher's send buffer.
        emit: Notified when a local snapshot turns out to be corrupt.
    """

    def __init__(
        self,
        storage: Storage,
        options: NodeOptions,
        chunk_bytes_max: int,
        node: NodeId,
        *,
        send: Callable[[Fetcher, SnapshotChunk], bool],
        unsent_bytes: Callable[[Fetcher], int],
        emit: Callable[[Event], None],
    ) -> None:
        self._storage = storage
        self._bytes_per_s = options.snapshot_bytes_per_s
        self._unsent_bytes_max = options.snapshot_unsent_bytes_max
        self._chunk_bytes_max = chunk_bytes_max
        self._send = send
        self._unsent_bytes = unsent_bytes
        self._emit = emit
        self._log = logger(node=node)
        self._downloads: dict[Fetcher, _Download] = {}
        self._queue: deque[Fetcher] = deque()  # fetchers with queued requests, each listed once
        self._wakeup = trio.Event()
        self._next_send_at = 0.0  # when the bytes sent so far are within the rate limit
        self.bytes_sent = 0

    def enqueue(self, fetcher: Fetcher, name: SnapshotName, offset: int) -> None:
        """Queue a chunk request. An empty chunk in response means the snapshot is unavailable."""
        download = self._downloads.setdefault(fetcher, _Download())
        request = _Request(name, offset)
        if request == download.expected:
            elapsed_s = trio.current_time() - download.sent_at
            if elapsed_s < CHUNK_TARGET_DURATION_S / 2:
                download.size = min(2 * download.size, self._chunk_bytes_max)
            elif elapsed_s > 2 * CHUNK_TARGET_DURATION_S:
                download.size = max(download.size // 2, min(CHUNK_MIN_BYTES, self._chunk_bytes_max))
            download.expected = None
        if (
            request in download.pending_requests
            or len(download.pending_requests) >= QUEUED_REQUESTS_MAX
        ):
            return
        if not download.pending_requests:
            self._queue.append(fetcher)
        download.pending_requests.append(request)
        self._wakeup.set()

    def remove_fetcher(self, fetcher: Fetcher) -> None:
        """Drop the state of a fetcher that has disconnected."""
        download = self._downloads.pop(fetcher, None)
        if download is not None and download.pending_requests:
            self._queue.remove(fetcher)

    async def run(self) -> None:
        """Serve the fetchers round-robin, one chunk at a time, until canceled."""
        while True:
            if not self._queue:
                self._wakeup = trio.Event()
                await self._wakeup.wait()
            await trio.sleep(
                max(0.0, self._next_send_at - RATE_LIMIT_BURST_S - trio.current_time())
            )
            fetcher = self._next_fetcher()
            if fetcher is None:
                await trio.sleep(OUTBOX_POLL_INTERVAL_S)
                continue
            download = self._downloads[fetcher]
            request = download.pending_requests.popleft()
            if download.pending_requests:
                self._queue.append(fetcher)
            await self._serve(fetcher, download, request)

    def _next_fetcher(self) -> Fetcher | None:
        """Dequeue the next fetcher whose send buffer is below the limit."""
        for _ in range(len(self._queue)):
            fetcher = self._queue.popleft()
            if self._unsent_bytes(fetcher) < self._unsent_bytes_max:
                return fetcher
            self._queue.append(fetcher)
        return None

    async def _serve(self, fetcher: Fetcher, download: _Download, request: _Request) -> None:
        prefetched_chunk, download.prefetched_chunk = download.prefetched_chunk, None
        data = (
            await self._read(download, request)
            if prefetched_chunk is None or prefetched_chunk[0] != request
            else prefetched_chunk[1]
        )
        if self._downloads.get(fetcher) is not download:
            return  # it disconnected during the read
        now = trio.current_time()
        self._next_send_at = max(self._next_send_at, now) + len(data) / self._bytes_per_s
        download.sent_at = now
        download.expected = _Request(request.name, request.offset + len(data))
        if self._send(fetcher, SnapshotChunk(request.name, request.offset, data)):
            self.bytes_sent += len(data)
        if data and not self._queue and download.expected.offset < request.name.size:
            # No other fetcher is waiting, so read ahead while this chunk is in flight.
            expected = download.expected
            download.prefetched_chunk = expected, await self._read(download, expected)

    async def _read(self, download: _Download, request: _Request) -> bytes:
        """Return a chunk, or empty bytes if the snapshot is missing or corrupt."""
        name, offset = request
        length = max(0, min(download.size, self._chunk_bytes_max, name.size - offset))
        try:
            return await trio.to_thread.run_sync(self._storage.read_snapshot, name, offset, length)
        except LookupError:
            self._log.info(
                "snapshot asked for is gone", code="snapshot_not_found", through=name.through
            )
        except DataDamaged as error:
            self._log.error(
                "snapshot damaged", code="snapshot_corrupt", through=name.through, why=str(error)
            )
            self._emit(SnapshotSpoilt(name))
        return b""
