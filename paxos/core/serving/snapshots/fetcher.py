"""Resumable download of one snapshot, chunk by chunk, from any peer that has it.

The peer that currently serves the download is the *helper*. Only the chunk at the current offset is
accepted, so duplicate, late and unrelated chunks are ignored. If the helper disconnects or loses
the snapshot, the download resumes at the same offset from another peer. The runtime verifies the
contents against the snapshot's name.

A download starts over if the next peer's snapshot has other bytes, as after a reworded error
message. A transfer that stalls for ten election timeouts moves to another peer. Each new attempt
doubles that timeout, so the transfer finishes even if all peers are slow.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from paxos.core.effects import Effect, Send, StoreChunk
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.messages import SnapshotChunk, SnapshotName, SnapshotRequest

CHUNK_TIMEOUT_FACTOR = 10
"""A chunk is requested again after this many election timeouts, preferably from another peer.

The time does not count while a part of a frame is arriving from the helper.
"""

SLOW_LINK_TIMEOUT_FACTOR = 10
"""The bound on that extension, as a multiple of the timeout. The frames may be other ones."""

STALL_TIMEOUT_FACTOR = 2
"""The total time that a download may stall, as a multiple of the timeout for one chunk.

After that, a download that was mostly stalled is replaced if another peer offers a newer snapshot.
The allowance then doubles, so that a download eventually finishes even if every peer is slow.
"""

STALL_TO_TRANSFER_RATIO = 4
"""A download is mostly stalled if its stall time is at least this multiple of its transfer time."""

FAILURE_PAUSE_S = 5.0
"""The pause in seconds after a download was corrupt or did not fit on disk."""


class SnapshotFetcher:
    """One node's snapshot download. There is at most one at a time.

    Args:
        timeout_s: How long to wait for a chunk, in seconds.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self.name: SnapshotName | None = None
        """The snapshot that is being downloaded or verified, or None."""
        self._offset = 0  # the number of bytes received
        self._source_peer: Voter | None = None  # the peer that was asked for the next chunk
        self._requested_at = self._receiving_at = -math.inf
        self._is_stalled = False  # whether a request has timed out since the last chunk
        # The seconds spent stalled and spent transferring. Both are reset once chunks have arrived
        # steadily for ``timeout_s``. ``_stall_ended_at`` is when the first chunk after the last
        # stall arrived, if any has.
        self._stall_s = self._transfer_s = 0.0
        self._stall_ended_at: float | None = None
        self._stall_timeout_factor = STALL_TIMEOUT_FACTOR
        # Peers that reported not having the snapshot.
        self._peers_without_snapshot: list[Voter] = []
        self._paused_until = -math.inf
        self._fetched_bytes = 0  # total bytes of all downloads

    @property
    def offset(self) -> int:
        """The number of bytes received."""
        return self._offset

    @property
    def source(self) -> Voter | None:
        """The peer that currently serves the download."""
        return self._source_peer

    @property
    def progress(self) -> int:
        """The total bytes fetched since startup, over all snapshots."""
        return self._fetched_bytes

    @property
    def is_complete(self) -> bool:
        """Whether all bytes have arrived, and the snapshot is being verified and made durable."""
        return self.name is not None and self._offset == self.name.size

    def next_deadline(self) -> float:
        """Return when ``retry`` is due, in monotonic seconds."""
        if self.name is None or self.is_complete or self._source_peer is None:
            return math.inf
        limit = self._requested_at + SLOW_LINK_TIMEOUT_FACTOR * self._timeout_s
        return min(max(self._requested_at, self._receiving_at) + self._timeout_s, limit)

    def handle_receiving(self, peer: Voter, now: Instant) -> None:
        """Keep waiting for a chunk that may be arriving over a slow link."""
        if peer == self._source_peer:
            self._receiving_at = now.monotonic

    def handle_offer(
        self, sender: Voter, name: SnapshotName, decided_through: Slot, now: Instant
    ) -> list[Effect]:
        """Start downloading an offered snapshot, or resume if it is the current one.

        A download that makes progress is not replaced, because the later slots will be in the log.
        A mostly stalled download is replaced if another peer offers a newer snapshot.
        """
        if name.through <= decided_through or now.monotonic < self._paused_until:
            return []
        if self.name is None or (self.name != name and self._should_switch_snapshot(sender, name)):
            self._start_download(name)
        if self.name != name:
            return []
        if sender in self._peers_without_snapshot:
            self._peers_without_snapshot.remove(sender)
        return self._request_chunk(sender, now) if self._source_peer is None else []

    def handle_chunk(
        self, sender: Voter, chunk: SnapshotChunk, others: Iterable[Voter], now: Instant
    ) -> list[Effect]:
        """Store a chunk if it is the next one, and request the following chunk.

        Args:
            sender: The peer that sent the chunk.
            chunk: The chunk. Empty data means that the sender does not have the snapshot.
            others: The reachable peers that could serve the download instead.
            now: The node's clocks.
        """
        name = self.name
        if name is None or chunk.name != name or self.is_complete:
            return []
        if not chunk.data:
            if sender != self._source_peer or chunk.offset != self._offset:
                return []
            self._peers_without_snapshot.append(sender)
            return self._switch_source(others, now)
        if chunk.offset != self._offset or len(chunk.data) > name.size - self._offset:
            return []
        self._offset += len(chunk.data)
        self._fetched_bytes += len(chunk.data)
        self._record_transfer(now)
        # After the last chunk, this request asks for no data.
        return [StoreChunk(name, chunk.offset, chunk.data), *self._request_chunk(sender, now)]

    def handle_disconnected(
        self, peer: Voter, others: Iterable[Voter], now: Instant
    ) -> list[Effect]:
        """Switch to another peer if the helper has disconnected."""
        if peer != self._source_peer or self.is_complete:
            return []
        self._record_stall(now)
        return self._switch_source((other for other in others if other != peer), now)

    def retry(self, others: Iterable[Voter], now: Instant) -> list[Effect]:
        """Retry an overdue chunk with another peer, or with the next peer that is heard from."""
        if now.monotonic < self.next_deadline():
            return []
        self._is_stalled = True
        self._record_stall(now)
        return self._switch_source([other for other in others if other != self._source_peer], now)

    def handle_peer_alive(self, peer: Voter, now: Instant) -> list[Effect]:
        """Request the next chunk from a live peer if the download has no helper."""
        if (
            self.name is None
            or self._source_peer is not None
            or peer in self._peers_without_snapshot
        ):
            return []
        return self._request_chunk(peer, now)

    def handle_corrupt(self, name: SnapshotName, now: Instant) -> None:
        """Abandon a download that is corrupt or does not fit on disk, and pause."""
        if name == self.name:
            self.drop()
            self._paused_until = now.monotonic + FAILURE_PAUSE_S

    def drop(self) -> None:
        """End the download, because the snapshot is installed or no longer needed."""
        self._clear()
        self._stall_timeout_factor = STALL_TIMEOUT_FACTOR

    def _start_download(self, name: SnapshotName) -> None:
        """Replace the current download with ``name``, starting at offset 0."""
        timeout_factor = (
            2 * self._stall_timeout_factor
            if self._is_mostly_stalled()
            else self._stall_timeout_factor
        )
        self._clear()
        self.name, self._stall_timeout_factor = name, timeout_factor

    def _clear(self) -> None:
        self.name, self._offset, self._source_peer, self._is_stalled = None, 0, None, False
        self._stall_s = self._transfer_s = 0.0
        self._stall_ended_at = None
        self._peers_without_snapshot.clear()

    def _should_switch_snapshot(self, sender: Voter, name: SnapshotName) -> bool:
        """Whether to abandon the current download for the snapshot that ``sender`` offers."""
        assert self.name is not None
        if self.is_complete:
            return False
        if self._source_peer is None or self._is_stalled:
            return True
        is_newer = name.through > self.name.through
        return is_newer and sender != self._source_peer and self._is_mostly_stalled()

    def _is_mostly_stalled(self) -> bool:
        """Whether the download is mostly stalled and has used up its stall allowance."""
        is_over_limit = self._stall_s >= self._stall_timeout_factor * self._timeout_s
        return is_over_limit and self._stall_s >= STALL_TO_TRANSFER_RATIO * self._transfer_s

    def _record_stall(self, now: Instant) -> None:
        """Count the time since the last request as stall time."""
        self._stall_s += now.monotonic - self._requested_at
        self._stall_ended_at = None

    def _record_transfer(self, now: Instant) -> None:
        """Count transfer time. Reset both totals after ``timeout_s`` without a stall."""
        self._is_stalled = False
        self._transfer_s += now.monotonic - self._requested_at
        if self._stall_ended_at is None:
            self._stall_ended_at = now.monotonic
        elif now.monotonic >= self._stall_ended_at + self._timeout_s:
            self._stall_s = self._transfer_s = 0.0

    def _request_chunk(self, source: Voter, now: Instant) -> list[Effect]:
        assert self.name is not None
        self._source_peer = source
        self._requested_at = now.monotonic
        return [Send(source.node, SnapshotRequest(self.name, self._offset))]

    def _switch_source(self, others: Iterable[Voter], now: Instant) -> list[Effect]:
        """Continue with the first of ``others`` that may have the snapshot.

        If there is none, the download waits for a peer to return, or is replaced by the next offer.
        """
        for other in others:
            if other not in self._peers_without_snapshot:
                return self._request_chunk(other, now)
        self._source_peer = None
        return []
