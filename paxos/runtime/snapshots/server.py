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

CHUNK_FIRST_BYTES = 32 * 1024
"""Size of the first chunk of a download: about a quarter of a second at 1 Mbit/s."""

CHUNK_MIN_BYTES = 4 * 1024
"""Minimum chunk size on a slow link: 33 ms at 1 Mbit/s."""

CHUNK_TIME_S = 0.05
"""Target time to request, read, transfer and store a chunk: half a heartbeat interval."""

REQUESTS_MAX = 4
"""Maximum number of queued requests per fetcher. Excess requests are dropped and retried."""

BURST_S = 0.05
"""Burst allowance of the rate limit, in seconds at the full rate."""

OUTBOX_CHECK_S = 0.005
"""Polling interval while send buffers are full."""


class Fetcher(NamedTuple):
    """The receiver of a snapshot: a peer by node ID, or a client by connection ID."""

    is_client: bool
    id: NodeId | ClientId


class _Request(NamedTuple):
    name: SnapshotName
    offset: int


@dataclass(slots=True)
class _Pace:
    """The chunk size and download state of one fetcher."""

    size: int = CHUNK_FIRST_BYTES
    sent_at: float = 0.0
    due: _Request | None = None
    """The request that is expected once the fetcher has received the previous chunk."""
    ahead: tuple[_Request, bytes] | None = None
    """Read-ahead data for that request."""
    waiting: deque[_Request] = field(default_factory=deque)


class SnapshotServer:
    """Executes ``ServeSnapshot`` effects, and serves snapshot requests from clients.

    Args:
        storage: The storage that holds the snapshots.
        options: The rate limit and the send buffer limit.
        chunk_bytes_max: The maximum chunk size.
        node: This node's ID, for logging.
        send: Sends a chunk. Returns False if the fetcher has disconnected.
        unsent_bytes: Returns the bytes in a fetcher's send buffer.
        tell: Notified when a local snapshot turns out to be corrupt.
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
        tell: Callable[[Event], None],
    ) -> None:
        self._storage = storage
        self._rate = options.snapshot_bytes_per_s
        self._unsent_bytes_max = options.snapshot_unsent_bytes_max
        self._chunk_bytes_max = chunk_bytes_max
        self._send = send
        self._unsent_bytes = unsent_bytes
        self._tell = tell
        self._log = logger(node=node)
        self._paces: dict[Fetcher, _Pace] = {}
        self._turns: deque[Fetcher] = deque()  # fetchers with queued requests, each listed once
        self._bell = trio.Event()
        self._free_at = 0.0  # when the bytes sent so far are within the rate limit
        self.bytes_sent = 0

    def ask(self, fetcher: Fetcher, name: SnapshotName, offset: int) -> None:
        """Queue a chunk request. An empty chunk in response means the snapshot is unavailable."""
        pace = self._paces.setdefault(fetcher, _Pace())
        request = _Request(name, offset)
        if request == pace.due:
            took_s = trio.current_time() - pace.sent_at
            if took_s < CHUNK_TIME_S / 2:
                pace.size = min(2 * pace.size, self._chunk_bytes_max)
            elif took_s > 2 * CHUNK_TIME_S:
                pace.size = max(pace.size // 2, min(CHUNK_MIN_BYTES, self._chunk_bytes_max))
            pace.due = None
        if request in pace.waiting or len(pace.waiting) >= REQUESTS_MAX:
            return
        if not pace.waiting:
            self._turns.append(fetcher)
        pace.waiting.append(request)
        self._bell.set()

    def forget(self, fetcher: Fetcher) -> None:
        """Drop the state of a fetcher that has disconnected."""
        pace = self._paces.pop(fetcher, None)
        if pace is not None and pace.waiting:
            self._turns.remove(fetcher)

    async def run(self) -> None:
        """Serve the fetchers round-robin, one chunk at a time, until canceled."""
        while True:
            if not self._turns:
                self._bell = trio.Event()
                await self._bell.wait()
            await trio.sleep(max(0.0, self._free_at - BURST_S - trio.current_time()))
            fetcher = self._next_turn()
            if fetcher is None:
                await trio.sleep(OUTBOX_CHECK_S)
                continue
            pace = self._paces[fetcher]
            request = pace.waiting.popleft()
            if pace.waiting:
                self._turns.append(fetcher)
            await self._serve(fetcher, pace, request)

    def _next_turn(self) -> Fetcher | None:
        """Dequeue the next fetcher whose send buffer is below the limit."""
        for _ in range(len(self._turns)):
            fetcher = self._turns.popleft()
            if self._unsent_bytes(fetcher) < self._unsent_bytes_max:
                return fetcher
            self._turns.append(fetcher)
        return None

    async def _serve(self, fetcher: Fetcher, pace: _Pace, request: _Request) -> None:
        ahead, pace.ahead = pace.ahead, None
        data = await self._read(pace, request) if ahead is None or ahead[0] != request else ahead[1]
        if self._paces.get(fetcher) is not pace:
            return  # it disconnected during the read
        now = trio.current_time()
        self._free_at = max(self._free_at, now) + len(data) / self._rate
        pace.sent_at, pace.due = now, _Request(request.name, request.offset + len(data))
        if self._send(fetcher, SnapshotChunk(request.name, request.offset, data)):
            self.bytes_sent += len(data)
        if data and not self._turns and pace.due.offset < request.name.size:
            # No other fetcher is waiting, so read ahead while this chunk is in flight.
            due = pace.due
            pace.ahead = due, await self._read(pace, due)

    async def _read(self, pace: _Pace, request: _Request) -> bytes:
        """Return a chunk, or empty bytes if the snapshot is missing or corrupt."""
        name, offset = request
        length = max(0, min(pace.size, self._chunk_bytes_max, name.size - offset))
        try:
            return await trio.to_thread.run_sync(self._storage.read_snapshot, name, offset, length)
        except LookupError:
            self._log.info("snapshot asked for is gone", through=name.through)
        except DataDamaged as error:
            self._log.error("snapshot damaged", through=name.through, why=str(error))
            self._tell(SnapshotSpoilt(name))
        return b""
