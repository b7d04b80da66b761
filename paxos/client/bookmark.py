"""The bookmark of the web request that is being served; ``paxos.web`` reads and writes its token.

A bookmark comes from an untrusted user, so its slot is only a *claim*. A claim is compared with the
slots that a client has seen. It is never stored in the client or sent to a replica, where a slot
that does not exist would make reads wait. A claim that a read cannot meet costs one read barrier,
after which the client has seen everything that the user can have seen.
"""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from typing import Protocol

from paxos.client.freshness import Answer, Freshness
from paxos.client.identity import EDGE_MACHINE, ClusterIdentity
from paxos.core.client.events import Outcome, Unknown
from paxos.core.ids import Slot
from paxos.errors import RequestFailed


class Claim:
    """A cluster's tag and a slot in that cluster. Without a tag, only a barrier meets the claim."""

    __slots__ = ("slot", "tag")

    def __init__(self, tag: bytes | None = None, slot: Slot = 0) -> None:
        self.tag = tag
        self.slot = slot


class Position(Protocol):
    """What a bookmark reads of the trio client, from any thread."""

    @property
    def seen_through(self) -> Slot:
        """The highest slot reflected in any response so far."""

    @property
    def _identity(self) -> ClusterIdentity: ...


class BarrierClient(Protocol):
    """A client of the caller's flavor."""

    async def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Make the client see every command that was acknowledged before this call."""


class Bookmark:
    """What the user of one request has seen, and the clients that the request has used.

    Attributes:
        claim: What the user has seen before, or None for a new user.
        clients: For each client, the last claim that one of its barriers has met.
        has_written: Whether the request has submitted a command.
    """

    __slots__ = ("claim", "clients", "has_written")

    def __init__(self, claim: Claim | None) -> None:
        self.claim = claim
        self.clients: dict[Position, Claim | None] = {}
        self.has_written = False

    def add_client(self, client: Position, *, is_write: bool = True) -> None:
        """Record that the response must cover what ``client`` has seen."""
        self.clients.setdefault(client)
        self.has_written |= is_write

    def is_ahead(self, client: Position, machine: str, consistency: Freshness) -> bool:
        """Record a read, and return whether it could miss something that the user has seen."""
        clients = self.clients
        clients.setdefault(client)
        if consistency in ("linearizable", "local", 0):
            return False
        if len(clients) == 1 and self._is_met(client):
            return False
        identity = client._identity
        if machine == EDGE_MACHINE and identity.is_edge:
            return False  # every read gets the edge's copy, which a barrier does not refresh
        # The request may have written through another client. Slots of different tags cannot be
        # compared, and a client that has not connected yet has no tag.
        return not self._is_met(client) or any(
            other.seen_through > (client.seen_through if other._identity.tag == identity.tag else 0)
            for other in tuple(clients)
        )

    def _is_met(self, client: Position) -> bool:
        claim = self.claim
        if claim is None or claim is self.clients[client]:
            return True
        identity = client._identity
        # All clients of an edge share its copy and its upstream session, so none is behind another.
        return claim.tag == identity.tag and (claim.slot <= client.seen_through or identity.is_edge)

    async def catch_up(self, client: Position, via: BarrierClient, timeout: float | None) -> None:
        """Meet the claim with a barrier. ``via`` is ``client``, or its facade."""
        claim = self.claim
        await via.read_barrier(timeout=timeout)
        self.clients[client] = claim

    async def read(
        self,
        client: Position,
        via: BarrierClient,
        timeout: float | None,
        read: Callable[[], Awaitable[Answer]],
    ) -> Answer:
        """Call ``read`` for a result that meets the claim, after ``is_ahead`` has returned True.

        The replica has usually applied the slot, although this client has not seen it yet. So the
        read goes first, and only a result that is too old is replaced after a barrier.
        """
        claim, token = self.claim, CURRENT.set(None)
        try:
            if claim is not None and claim.tag == client._identity.tag and len(self.clients) == 1:
                try:
                    answer = await read()
                    if answer.slot >= claim.slot and claim.tag == client._identity.tag:
                        return answer
                except RequestFailed as error:  # such as "no such order", which may be outdated
                    if error.slot >= claim.slot and claim.tag == client._identity.tag:
                        raise
            await self.catch_up(client, via, timeout)
            return await read()
        finally:
            CURRENT.reset(token)

    def next_claim(self) -> Claim:
        """Return a claim that covers the user's earlier one and this request.

        It names one cluster. To any other cluster it is foreign, and so costs a barrier.
        """
        tag, slot = None, 0
        for client in tuple(self.clients):
            own_tag = client._identity.tag
            if tag not in (None, own_tag):
                return Claim()
            if self.claim is not None and not self._is_met(client):
                if self.claim.tag != own_tag:
                    return Claim()
                slot = max(slot, self.claim.slot)  # another replica may have reached it
            tag, slot = own_tag, max(slot, client.seen_through)
        return Claim(tag, slot)


CURRENT: ContextVar[Bookmark | None] = ContextVar("paxos_bookmark", default=None)
"""The bookmark of the request that the caller serves."""

current_bookmark = CURRENT.get


def note_unknown_outcome() -> None:
    """Make the user's next bounded read take a barrier, because a command's slot is not known."""
    if (bookmark := current_bookmark()) is not None:
        bookmark.claim = Claim()  # a new object, which no earlier barrier has met


def note_outcomes(outcomes: Iterable[Outcome]) -> None:
    """Record that commands were submitted, and call ``note_unknown_outcome`` if one needs it."""
    if (bookmark := current_bookmark()) is not None:
        bookmark.has_written = True
        if Unknown in map(type, outcomes):
            note_unknown_outcome()
