"""The leader probe, which keeps a client from sending a large upload to a node that does not lead.

A node redirects a request only after its whole frame has arrived, and sends keepalives until then.
On a slow link, the client's lease renewals would wait behind that upload until the leases expire.
So a tiny linearizable read precedes the upload, and any node but the leader redirects it at once.
The client does not wait for the response, so the probe adds no round trip.
"""

from __future__ import annotations

from paxos.core.client.events import ClientEffect, Transmit
from paxos.core.messages import KEEPALIVE, ClientMessage, FreshRead, Level, Read, Submit, Watch

LEADER_PROBE = Read(KEEPALIVE.number, Level.LINEARIZABLE, "", b"", 0)
"""It names no state machine, so it needs no permission. Its response counts as a keepalive."""

UNPROBED_BYTES_MAX = 4096
"""How much a connection sends without a probe. It takes half a second at 64 kbit/s."""

_OVERHEAD_BYTES = 16
"""Roughly what a request adds to its payload, so that many empty ones count too."""


class LeaderProbe:
    """Decides when one connection needs its probe."""

    def __init__(self) -> None:
        self._sent_bytes = 0

    def insert(self, out: list[ClientEffect], holds_leases: bool) -> bool:
        """Put the probe ahead of the messages in ``out`` if it is due. Return whether it was.

        Stale reads and watches need no leader, and must work without one. They get a probe only if
        the client holds leases, whose next renewal would take it to the leader anyway.
        """
        messages = {i: each.message for i, each in enumerate(out) if isinstance(each, Transmit)}
        self._sent_bytes += sum(map(_size, messages.values()))
        if self._sent_bytes <= UNPROBED_BYTES_MAX or not messages:
            return False
        if not (holds_leases or any(map(_needs_leader, messages.values()))):
            return False
        out.insert(min(messages), Transmit(LEADER_PROBE))
        return True


def _size(message: ClientMessage) -> int:
    if isinstance(message, Submit):
        return sum(len(command) + _OVERHEAD_BYTES for command in message.commands)
    return _OVERHEAD_BYTES + (len(message.query) if isinstance(message, Read | Watch) else 0)


def _needs_leader(message: ClientMessage) -> bool:
    if isinstance(message, Read):
        return message.level is Level.LINEARIZABLE and not isinstance(message, FreshRead)
    return isinstance(message, Submit)
