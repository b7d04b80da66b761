"""Memory accounting for the linearizability search."""

from __future__ import annotations


class MemoryMeter:
    """Tracks memory use against a limit. Sizes are conservative estimates."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._used_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the limit has been reached."""
        return self._used_bytes >= self._limit

    def add(self, size: int) -> None:
        """Add ``size`` bytes, or release them if ``size`` is negative."""
        self._used_bytes += size


class MemoryAccount:
    """Tracks the bytes that one search adds to a ``MemoryMeter``, to release them all at once."""

    def __init__(self, meter: MemoryMeter) -> None:
        self._meter = meter
        self._used_bytes = 0

    def add(self, size: int) -> None:
        """Add ``size`` bytes, or release them if ``size`` is negative."""
        self._used_bytes += size
        self._meter.add(size)

    def close(self) -> None:
        """Release all bytes of this account."""
        self.add(-self._used_bytes)
