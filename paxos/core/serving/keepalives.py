"""The schedule of ``STILL_WORKING``, which keeps a client from repeating a slow request elsewhere.

A client takes silence for a dead replica. Its retries would add load to a cluster that is already
slow, and would run a slow query on every replica in turn.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from paxos.core.ids import ClientId

KEEPALIVE_INTERVAL_S = 0.25


class Keepalives:
    """The clients that were waiting at the last check.

    Args:
        get_waiting_clients: See ``Replica.waiting_clients``.
    """

    def __init__(self, get_waiting_clients: Callable[[], set[ClientId]]) -> None:
        self._get_waiting_clients = get_waiting_clients
        self._waiting_clients: set[ClientId] = set()
        self._check_at = -math.inf

    def take_due(self, now: float) -> list[ClientId]:
        """Return the clients that need a keepalive. Call it with each heartbeat."""
        if now < self._check_at:
            return []
        self._check_at = now + KEEPALIVE_INTERVAL_S
        before, self._waiting_clients = self._waiting_clients, self._get_waiting_clients()
        return sorted(before & self._waiting_clients)
