"""The limits of the gateway's port, and the memory budget that its connections share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB

CALL_OVERHEAD_BYTES = 8 * KIB
"""What an open call counts against the budget besides its data. This bounds the number of calls."""

BULK_THRESHOLD_BYTES = 16 * KIB
"""Socket reads and writes to the store count as bulk traffic from this size on."""

FLOW_CONTROL_WINDOW_BYTES = 256 * KIB
"""How far a client may send ahead of a handler, and a connection's handlers ahead of the socket."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one gateway.

    Attributes:
        request_bytes_max: The size of one request message, after decompression. This is etcd's
            default. JSON may be twice as large, because of base64.
        header_bytes_max: The size of the headers of one request.
        streams_max: Concurrent calls on one HTTP/2 connection. Clients queue further calls, and
            they put all calls and watches on one connection, so the limit is high.
        connections_max: Open connections. Above it, the oldest connection of the address with
            the most connections is closed. It is capped at three quarters of `ulimit -n`.
        buffered_bytes_max: Requests in progress and unsent responses, over all connections.
        resets_per_s: Calls that one connection may cancel per second, after a burst of
            `streams_max`. Above it, the gateway reads from that connection more slowly.
        handshake_timeout_s: Time from the TCP connection to the first bytes of HTTP.
        request_timeout_s: Time for a request that has begun to arrive completely.
        shutdown_timeout_s: Time for calls in flight to finish at a graceful shutdown.
    """

    request_bytes_max: int = 2 * MIB
    header_bytes_max: int = 32 * KIB
    streams_max: int = 10_000
    connections_max: int = 4096
    buffered_bytes_max: int = 512 * MIB
    resets_per_s: float = 1000.0
    handshake_timeout_s: float = 10.0
    request_timeout_s: float = 60.0
    shutdown_timeout_s: float = 5.0


class MemoryBudget:
    """A number of bytes that all connections share."""

    def __init__(self, size: int) -> None:
        self.free = size
        self.accounts: set[MemoryAccount] = set()


class MemoryAccount:
    """One connection's use of a budget.

    Args:
        budget: The shared budget.
        evict: Closes the connection.
    """

    def __init__(self, budget: MemoryBudget, evict: Callable[[], None]) -> None:
        self._budget = budget
        self._evict = evict
        self._used_bytes = 0
        self._is_open = True
        budget.accounts.add(self)

    def charge(self, size: int) -> bool:
        """Take `size` bytes, or release them if it is negative. Return whether that was possible.

        If the budget is exhausted, a connection that holds more than twice as much as this one
        would is evicted, so that one client cannot lock out the others.
        """
        if not self._is_open:
            return size <= 0
        budget = self._budget
        if size > budget.free:
            largest = max(budget.accounts, key=lambda account: account._used_bytes)
            if largest._used_bytes <= 2 * (self._used_bytes + size):
                return False
            largest.close()
            largest._evict()
        budget.free -= size
        self._used_bytes += size
        return True

    def close(self) -> None:
        """Release everything that the connection holds."""
        self.charge(-self._used_bytes)
        self._is_open = False
        self._budget.accounts.discard(self)
