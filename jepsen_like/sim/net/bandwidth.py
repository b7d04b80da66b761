"""The bandwidth of one direction of a connection, as a property of the link and not a fault."""

from __future__ import annotations

from collections import deque

SEGMENT_BYTES = 1460
"""A larger frame arrives in parts, so its receiver can tell that it is in transit."""


class Transmitter:
    """Sends frames one after the other. Times are in simulated seconds."""

    def __init__(self, bytes_per_s: float) -> None:
        self._bytes_per_s = bytes_per_s
        self._idle_at = 0.0
        # When the first and the last segment of each large frame arrive.
        self._large_frames: deque[tuple[float, float]] = deque()

    def reset(self) -> None:
        """Drop the queued frames, because the connection has closed."""
        self._idle_at = 0.0
        self._large_frames.clear()

    def transmit(self, size: int, now: float, latency_s: float) -> float:
        """Queue a frame of ``size`` bytes, and return when its last byte is sent."""
        started_at = max(now, self._idle_at)
        self._idle_at = started_at + size / self._bytes_per_s
        if size > SEGMENT_BYTES:
            first_segment_at = started_at + SEGMENT_BYTES / self._bytes_per_s
            self._large_frames.append((first_segment_at + latency_s, self._idle_at + latency_s))
        return self._idle_at

    def take_receiving(self, now: float) -> bool:
        """Return whether a part of a frame has arrived since the last call."""
        frames = self._large_frames
        is_receiving = bool(frames) and frames[0][0] <= now
        while frames and frames[0][1] <= now:
            frames.popleft()
        return is_receiving
