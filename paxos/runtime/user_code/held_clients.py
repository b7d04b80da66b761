"""Keeping a leader's clients connected while it is inside a long command.

A client leaves a replica that is silent for two seconds. But the followers run the same command, so
the client would only wait at one of them, perhaps past its lease. The standby thread therefore
sends ``STILL_WORKING`` to all clients. It cannot read, and so cannot tell which of them wait.

Neither can it read that a leader that hangs alone was replaced. The peers say that by closing their
connections, which makes its sends fail. It then redirects the clients.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection

from paxos.core.ids import ClientId
from paxos.core.messages import STILL_WORKING, ClientAnswer, Redirect
from paxos.support.clocks import monotonic

ROUND_INTERVAL_S = 0.5
"""The time until the first message to each client, and between two of them."""

HOLD_S_MAX = 5.0
"""The limit in case the peers cannot reach this node. A longer command costs the leases anyway."""

STEP_S = 0.02
"""The time for one call. Each send waits for the GIL, and the peers need their ``Busy`` too."""


class HeldClients:
    """The clients that the standby thread has yet to send to.

    Args:
        clients: The connected clients. They do not change while the event loop is blocked.
        send: Sends a message to a client.
    """

    def __init__(
        self, clients: Collection[ClientId], send: Callable[[ClientId, ClientAnswer], None]
    ) -> None:
        self._clients = clients
        self._send = send
        self._begin(-math.inf)

    def _begin(self, started_at: float) -> None:
        self._started_at, self._round_at = started_at, started_at + ROUND_INTERVAL_S
        self._message: ClientAnswer = STILL_WORKING
        self._round: deque[ClientId] = deque()

    def step(self, started_at: float, *, is_replaced: bool) -> None:
        """Send what is due during the commands that began at the monotonic time ``started_at``."""
        if started_at != self._started_at:
            self._begin(started_at)
        now = monotonic()
        if self._message is STILL_WORKING:
            if is_replaced:
                self._message, self._round = Redirect(0), deque(self._clients)
            elif not self._round and self._round_at <= now < started_at + HOLD_S_MAX:
                self._round, self._round_at = deque(self._clients), now + ROUND_INTERVAL_S
        while self._round and monotonic() < now + STEP_S:
            self._send(self._round.popleft(), self._message)
