"""Flow control for one snapshot download: how many bytes are in flight, and in what chunks.

The window holds what the link delivers in one round trip, plus a short queue. Less would leave a
long link idle, and more would only delay the votes and heartbeats on the same connection. For
example, it is 2.8 MB at 100 Mbit/s and 150 ms, and 8 KB on a nearby link of 1 Mbit/s.

A delay alone does not tell a long link from a slow one. So the round trip is measured with a
*probe*: a chunk of the minimum size that is sent while no other is in flight.

Nor does one late chunk tell a queue from jitter, such as that of a mobile link or a busy CPU. A
queue delays every chunk, so the window shrinks only as far as all recent chunks ask for.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

CHUNK_MIN_BYTES = 2 * 1024
"""The size of a probe, and the smallest window: 16 ms at 1 Mbit/s."""

INITIAL_WINDOW_BYTES = 32 * 1024
"""The window after the first probe: about a quarter of a second at 1 Mbit/s."""

QUEUE_S, QUEUE_CHUNKS_MAX = 0.05, 2
"""The queue on a short link: half a heartbeat interval, but at most this many full chunks."""

QUEUE_ROUND_TRIPS = 0.5
"""The queue on a long link. It absorbs jitter, and lets the window grow by half per round trip."""

CHUNKS_PER_WINDOW = 4
"""Enough to keep a long link busy. A short one gets fewer, because each chunk has a fixed cost."""

CHUNKS_IN_FLIGHT_MAX = 16
"""Replicas of every release hold back this many chunks while their disk lags, and drop others."""

PROBE_INTERVAL_S = 10.0
"""Without new probes, a route that has become longer would look like a queue forever."""

RECENT_S, RECENT_CHUNKS_MAX = 2.0, 16
"""Which acknowledgments are recent. A link that slows down keeps its window at most this long."""


class _SentChunk(NamedTuple):
    end: int
    sent_at: float
    in_flight_bytes: int  # including this chunk
    is_probe: bool


class ChunkWindow:
    """The unacknowledged chunks of a download that starts or resumes at ``offset``.

    Attributes:
        next_offset: Where the next chunk begins.
    """

    def __init__(self, offset: int, chunk_bytes_max: int) -> None:
        self.next_offset = self._acknowledged_offset = offset
        self._chunk_bytes_max = chunk_bytes_max
        self._in_flight: deque[_SentChunk] = deque()
        self._window_bytes = 0.0  # 0 until the first probe returns
        self._round_trip_s = 0.0  # the shortest since the last probe
        self._probed_at = -math.inf
        self._needs_probe = True
        self._is_slow_start = True  # as in TCP, the window doubles until a queue forms
        # When each chunk was acknowledged, and the window that it asked for.
        self._recent: deque[tuple[float, float]] = deque(maxlen=RECENT_CHUNKS_MAX)

    def next_chunk_bytes(self) -> int:
        """Return the size of the chunk to send now, or 0 to wait for an acknowledgment."""
        if self._needs_probe:
            return 0 if self._in_flight else min(CHUNK_MIN_BYTES, self._chunk_bytes_max)
        if not self._window_bytes or len(self._in_flight) >= CHUNKS_IN_FLIGHT_MAX:
            return 0
        count = min(
            1 + round(self._round_trip_s / QUEUE_S),
            CHUNKS_PER_WINDOW,
            max(1, self._window_bytes // CHUNK_MIN_BYTES),
        )
        size = min(math.ceil(self._window_bytes / count), self._chunk_bytes_max)
        room = self._window_bytes - (self.next_offset - self._acknowledged_offset)
        return size if room >= size / 2 else 0

    def on_sent(self, size: int, now: float) -> None:
        """Record that the chunk at ``next_offset`` was sent."""
        self.next_offset += size
        in_flight_bytes = self.next_offset - self._acknowledged_offset
        self._in_flight.append(
            _SentChunk(self.next_offset, now, in_flight_bytes, self._needs_probe)
        )
        if self._needs_probe:
            self._probed_at = now
            # The next chunks leave at once, so all of them are a queue at first.
            self._window_bytes /= 1 + QUEUE_ROUND_TRIPS
        self._needs_probe = now >= self._probed_at + PROBE_INTERVAL_S

    def acknowledge(self, offset: int, now: float) -> bool:
        """Return whether ``offset`` ends the oldest chunk in flight, and if so, adapt to it."""
        if not self._in_flight or self._in_flight[0].end != offset:
            return False
        chunk = self._in_flight.popleft()
        self._acknowledged_offset = offset
        elapsed_s = max(now - chunk.sent_at, 1e-6)
        if chunk.is_probe:
            self._round_trip_s = elapsed_s
            self._window_bytes = self._window_bytes or INITIAL_WINDOW_BYTES
        else:
            self._round_trip_s = min(self._round_trip_s, elapsed_s)
            self._resize(chunk.in_flight_bytes, elapsed_s, now)
        return True

    def _resize(self, delivered_bytes: int, elapsed_s: float, now: float) -> None:
        rate = delivered_bytes / elapsed_s
        link_bytes = rate * self._round_trip_s
        short_queue_bytes = min(rate * QUEUE_S, QUEUE_CHUNKS_MAX * self._chunk_bytes_max)
        target = link_bytes + max(short_queue_bytes, QUEUE_ROUND_TRIPS * link_bytes)
        if self._is_slow_start and elapsed_s < (1 + QUEUE_ROUND_TRIPS / 2) * self._round_trip_s:
            target = math.inf
        if target < delivered_bytes:
            self._is_slow_start = False
            wanted = max(target, CHUNK_MIN_BYTES)
        else:
            # A traffic shaper lets a small burst pass at any speed, so growth is limited.
            wanted = max(self._window_bytes, min(target, 2 * delivered_bytes))
        self._recent.append((now, wanted))
        largest = max(size for at, size in self._recent if now - at <= RECENT_S)
        self._window_bytes = max(wanted, min(self._window_bytes, largest))
