"""A node's record of the connections of edges, from which ``paxos.fleet.presence`` judges them."""

from __future__ import annotations

from typing import Protocol

CLOSED_MAX = 1000
"""How many edges without a connection are remembered. This limits the size of the status."""


class _Connection(Protocol):
    received_at: float


class EdgeConnections:
    """The open and the latest closed connections of edges, named by their connection IDs."""

    def __init__(self) -> None:
        self._open: dict[_Connection, str] = {}
        self._closed: dict[str, float] = {}  # the time of the last frame, in order of closing

    def add(self, connection: _Connection, name: str) -> None:
        """Record a new connection of the edge ``name``."""
        self._open[connection] = name
        self._closed.pop(name, None)

    def remove(self, connection: _Connection) -> None:
        """Record that a client's connection has closed. It need not be that of an edge."""
        if name := self._open.pop(connection, ""):
            self._closed[name] = connection.received_at
            if len(self._closed) > CLOSED_MAX:
                del self._closed[next(iter(self._closed))]

    def status(self, now: float) -> dict[str, dict[str, float]]:
        """Return the seconds since each edge's last frame, for open and for closed connections."""
        # After a power failure, an edge has a dead connection too. The latest frame counts.
        by_time = sorted(self._open.items(), key=lambda item: item[0].received_at)
        open_times = {name: each.received_at for each, name in by_time}
        return {
            state: {name: round(max(0.0, now - time), 1) for name, time in times.items()}
            for state, times in (("open", open_times), ("closed", self._closed))
        }
