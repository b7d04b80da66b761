"""Hedged reads, which reach the nearby replica while the read connection is elsewhere.

All reads of a client share one connection. A linearizable read at an isolated replica moves it to
other replicas, which may not respond, and it returns only some seconds after an outage. Local,
session and ``max_age`` reads need no leader, so meanwhile a copy of each goes to the nearby replica
on a connection of its own. The first result wins.

The original read keeps its deadline and its failover, so a nearby replica that is down or behind
delays nothing. The copy requires the same slot as the original, so it has the same guarantee.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

import trio

from paxos.core.client.events import Done, Ended, Failed, Outcome, Refused
from paxos.core.messages import FreshRead, Level, Read
from paxos.error_texts import ReadTimedOut, parse_refusal

if TYPE_CHECKING:
    from paxos.client.client import Client
    from paxos.client.pending_call import PendingCall


class NearReads:
    """The copies of one client's reads.

    Args:
        reader: The client that sends the original reads. Its first endpoint is the nearby replica.

    Attributes:
        client: Sends the copies. It is opened for the first one, because most programs need none.
    """

    def __init__(self, reader: Client) -> None:
        self.client: Client | None = None
        self._reader = reader
        self._is_away = False  # whether the reader uses another replica
        self._candidates: list[int] = []  # the reader's tokens that may need a copy
        self._changed = trio.Event()
        # By the reader's token: the copy's token, and the waiter that the reader had.
        self._copies: dict[int, tuple[int, PendingCall]] = {}

    def on_move(self, url: str) -> None:
        """Record that the reader now uses the replica at ``url``."""
        was_away, self._is_away = self._is_away, url != self._reader.endpoints[0]
        self._reader._copy_reads = self._add_candidates if self._is_away else None
        if not self._is_away:
            self._candidates.clear()
        elif not was_away:
            self._add_candidates(self._reader._waiters)
        self._changed.set()

    def _add_candidates(self, tokens: Iterable[int]) -> None:
        self._candidates.extend(tokens)
        self._changed.set()

    def cancel(self, tokens: Iterable[int]) -> None:
        """Cancel the copies of the reader's requests, where they have one."""
        for token in tokens:
            if token in self._copies:
                self._drop_copy(token)

    async def run(self, open_client: Callable[[], AbstractAsyncContextManager[Client]]) -> None:
        """Send copies until cancelled. ``open_client`` opens a client of the nearby replica."""
        while not (reads := await self._next_reads()):
            pass
        async with open_client() as client:
            client._connector.identity = self._reader._identity
            client._connector.discovers_replicas = False
            client._measures_staleness = True
            self.client = client
            while True:
                for read in reads:
                    self._send_copy(client, read)
                if not self._is_away:
                    client.rest()
                reads = await self._next_reads()

    async def _next_reads(self) -> list[Read]:
        """Wait for a change, and return the reads that need a copy."""
        await self._changed.wait()
        self._changed = trio.Event()
        tokens, self._candidates = self._candidates, []
        queries = filter(None, map(self._reader._core.pending_query, tokens))
        messages = (query.message for query in queries)
        return [each for each in messages if isinstance(each, Read) and _needs_no_leader(each)]

    def _send_copy(self, client: Client, read: Read) -> None:
        token, waiters = read.number, self._reader._waiters
        if token in self._copies or token not in waiters:
            return
        max_age = read.max_age if isinstance(read, FreshRead) else None
        copy = client._core.read(
            read.level, read.machine, read.query, math.inf, read.at_least, max_age
        )
        self._copies[token] = copy, waiters[token]
        waiters[token] = self._on_original_ended, token
        client._waiters[copy] = self._on_copy_ended, token
        client._request_flush()

    def _drop_copy(self, token: int) -> PendingCall:
        """Cancel the copy of a read, and return the read's waiter."""
        assert self.client is not None
        copy, waiter = self._copies.pop(token)
        if copy in self.client._waiters:
            self.client._cancel((copy,))
        if not self._is_away:
            self._changed.set()  # the connection may be idle now
        return waiter

    def _on_copy_ended(self, token: int, outcome: Outcome) -> None:
        reader = self._reader
        reader._waiters[token] = self._drop_copy(token)
        if isinstance(outcome, Done | Failed):
            reader.saw(outcome.slot)
            reader._core.cancel(token)
            reader._request_flush()
            reader._execute([Ended(token, outcome)])

    def _on_original_ended(self, token: int, outcome: Outcome) -> None:
        assert self.client is not None
        copy = self.client._core.pending_query(self._copies[token][0])
        timed_out = isinstance(outcome, Refused) and isinstance(
            parse_refusal(outcome.reason), ReadTimedOut
        )
        if timed_out and copy is not None and copy.reason:
            outcome = Refused(copy.reason)  # the nearby replica has said why
            self._reader._connector.reachability.record_rejection(self._reader.endpoints[0])
        self._reader._waiters[token] = self._drop_copy(token)
        self._reader._execute([Ended(token, outcome)])


def _needs_no_leader(read: Read) -> bool:
    if isinstance(read, FreshRead):
        return read.max_age > 0
    return read.level is not Level.LINEARIZABLE
