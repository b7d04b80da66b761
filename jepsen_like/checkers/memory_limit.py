"""Memory accounting for the linearizability search."""

from __future__ import annotations


class Meter:
    """Tracks memory use against a limit. Sizes are conservative estimates."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._taken = 0

    @property
    def full(self) -> bool:
        """Whether the limit has been reached."""
        return self._taken >= self._limit

    def add(self, size: int) -> None:
        """Add ``size`` bytes, or release them if ``size`` is negative."""
        self._taken += size


class Account:
    """Tracks the bytes that one search adds to a ``Meter``, to release them all at once."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._taken = 0

    def add(self, size: int) -> None:
        """Add ``size`` bytes, or release them if ``size`` is negative."""
        self._taken += size
        self._meter.add(size)

    def close(self) -> None:
        """Release all bytes of this account."""
        self.add(-self._taken)
