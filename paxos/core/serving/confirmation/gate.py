"""The responses that wait until their slot is confirmed."""

from __future__ import annotations

import sys
from heapq import heapify, heappop, heappush
from itertools import count
from typing import NamedTuple

from paxos.core.effects import Effect, Reply
from paxos.core.ids import ClientId, Slot
from paxos.core.messages import Read

OPEN: Slot = sys.maxsize
CLOSED: Slot = -1

DISAGREEMENT_TEXT = "the replicas disagree on the result of"
"""A part of each refusal while users' machines are held. Edges recognize it: never reword it."""

ISOLATION_TEXT = "cannot confirm its results without a majority"
"""A part of the refusal at an isolated node. Clients recognize it and retry: never reword it."""

RESPONSE_OVERHEAD_BYTES = 256
"""What a held response counts besides its data, so that many small ones reach the limit too."""


class HeldResponse(NamedTuple):
    """A response that depends on ``slot``. ``read`` is its request, unless that is no read."""

    slot: Slot
    number: int  # keeps the responses of one slot in order
    reply: Reply
    size: int
    read: Read | None


class ResponseGate:
    """Holds the responses of users' machines.

    Args:
        bytes_max: Above this, new requests are turned away until some responses have left.

    Attributes:
        open_through: What depends on no later slot may leave. It is ``OPEN`` while confirmation is
            inactive, and ``CLOSED`` on an outvoted node.
        refusal: Why users' machines are held, or "". No confirmation is to be expected then.
        isolation: Why no confirmation can reach this node, or "". It then holds no read.
        has_successor: Whether this node is outvoted and another can lead, so clients should retry.
        is_full: Whether the held responses have reached their limit.
        held: The responses. Treat it as read-only.
        history: Changes when a snapshot replaces this node's results. The confirmation of a slot
            then says nothing about a response that was computed before.
    """

    def __init__(self, bytes_max: int) -> None:
        self.open_through = OPEN
        self.refusal = self.isolation = ""
        self.has_successor = False
        self.held: list[HeldResponse] = []
        self.history = 0
        self._bytes_max = bytes_max
        self._size, self.is_full = 0, False
        self._numbers = count()

    def _set_size(self, size: int) -> None:
        self._size, self.is_full = size, size >= self._bytes_max

    def hold(self, slot: Slot, reply: Reply, size: int, read: Read | None = None) -> None:
        """Keep a response with ``size`` bytes of data until ``slot`` is confirmed."""
        size += RESPONSE_OVERHEAD_BYTES
        self._set_size(self._size + size)
        heappush(self.held, HeldResponse(slot, next(self._numbers), reply, size, read))

    def release(self, out: list[Effect]) -> None:
        """Send the responses through ``open_through``."""
        # rule: confirm_before_release
        while self.held and self.held[0].slot <= self.open_through:
            each = heappop(self.held)
            self._set_size(self._size - each.size)
            out.append(each.reply)

    def waiting_clients(self) -> list[ClientId]:
        """Return the client of each held response."""
        return [each.reply.client for each in self.held]

    def discard(self) -> list[ClientId]:
        """Drop all responses, and return the clients that must repeat their requests."""
        clients = self.waiting_clients()
        self.held = []
        self._set_size(0)
        return clients

    def forget(self, client: ClientId) -> None:
        """Drop the responses of a disconnected client."""
        self._keep([each for each in self.held if each.reply.client != client])

    def take_reads(self) -> list[tuple[Read, HeldResponse]]:
        """Remove and return the responses to reads, in order."""
        taken = [(each.read, each) for each in sorted(self.held) if each.read]
        self._keep([each for each in self.held if not each.read])
        return taken

    def _keep(self, held: list[HeldResponse]) -> None:
        self.held = held
        self._set_size(sum(each.size for each in held))
        heapify(held)
