"""Rate-limited resynchronization of an edge's copy.

It is used for a new copy, and for one that is further behind than the retained history. The edge
lists all keys in scope, and then fetches the values that differ, all at one revision. The copy
switches to the new state atomically.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple

import trio

from paxos.client.client import Client
from paxos.core.client_events import Done
from paxos.edge.failures import store
from paxos.errors import RequestRefused
from paxos.logging.setup import NodeLog
from statemachines.config_copy.machine import GOES_ON
from statemachines.config_copy.requests import (
    About,
    Item,
    Name,
    decode_names,
    names_query,
    switch_commands,
)
from statemachines.edge_config.client import decode_get, get_query
from statemachines.edge_config.format import DEFAULT_LIMITS

GETS = 256
"""The maximum number of values requested in one batch."""


class RateLimiter:
    """A download rate limit that allows bursts of one second's worth of data.

    Args:
        rate: The limit in bytes per second.
    """

    def __init__(self, rate: int) -> None:
        self.rate = rate
        self._spent_until = 0.0

    async def spend(self, count: int) -> None:
        """Account for ``count`` received bytes, and sleep until the rate limit allows more."""
        now = trio.current_time()
        self._spent_until = max(self._spent_until, now) + count / self.rate
        await trio.sleep(max(0.0, self._spent_until - now - 1))


class Resynchronizer:
    """Resynchronizes one edge's copy.

    Args:
        machine: The state machine name of the configuration store, on both sides.
        scope: The key prefixes that the edge follows.
        local: A client of the edge's local replica.
        budget: The download rate limit.
        log: Logs each resynchronization.
    """

    def __init__(
        self, machine: str, scope: Sequence[str], local: Client, budget: RateLimiter, log: NodeLog
    ) -> None:
        self._machine = machine
        self._scope = scope
        self._local = local
        self._rate_limiter = budget
        self._log = log

    async def load(self, client: Client, to: About, how: int, *, max_age: float | None) -> About:
        """Bring the copy to the source's current state, and return its new position.

        Args:
            client: A client of the source: the cluster or a relay.
            to: The cluster ID and scope. Its revision is ignored.
            how: The resynchronization mode; see ``switch_commands``.
            max_age: The maximum staleness of the source, in seconds. None if the source is a relay.
        """
        known = (await self._names(self._local, None))[1] if how == GOES_ON else {}
        revision, there = await self._names(client, max_age)
        lacking = {key: name.size for key, name in there.items() if known.get(key) != name}
        items: list[Item] = [(key, None, "", 0, 0, 0, 0) for key in known if key not in there]
        for keys in portions(lacking, self._rate_limiter.rate):
            items += await self._values(client, keys, revision, max_age)
        to = to._replace(revision=revision)
        for command in switch_commands(to, items, how):
            await store(self._local, self._machine, command)
        self._log.info("copy brought up to date", revision=revision, changed=len(items))
        return to

    async def _names(self, client: Client, max_age: float | None) -> tuple[int, dict[str, Name]]:
        """Return a revision, and the keys in scope at that revision."""
        limit = max(1, min(self._rate_limiter.rate // 100, DEFAULT_LIMITS.answer_items_max))
        revision: int | None = None
        there: dict[str, Name] = {}
        for prefix in self._scope:
            start: str | None = ""
            while start is not None:
                query = names_query(prefix, start, limit, revision)
                answer = await client.read(self._machine, query, max_age=max_age)
                revision, names, start = decode_names(answer.data)
                there |= {name.key: name for name in names}
                if client is not self._local:
                    await self._rate_limiter.spend(len(answer.data))
        assert revision is not None  # a scope is never empty
        return revision, there

    async def _values(
        self, client: Client, keys: Sequence[str], revision: int, max_age: float | None
    ) -> list[Item]:
        """Fetch the values of ``keys`` at ``revision``."""
        items: list[Item] = []
        queries = [get_query(key, revision) for key in keys]
        for outcome in await client.read_many(self._machine, queries, max_age=max_age):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            item = decode_get(outcome.data).item
            if item is not None:
                items.append(astuple(item))
            await self._rate_limiter.spend(len(outcome.data))
        return items


def portions(sizes: Mapping[str, int], bytes_max: int) -> Iterator[list[str]]:
    """Split keys into batches whose values total at most ``bytes_max`` bytes.

    A key whose value exceeds that limit gets a batch to itself.
    """
    portion: list[str] = []
    size = 0
    for key, length in sizes.items():
        if len(portion) == GETS or (portion and size + length > bytes_max):
            yield portion
            portion, size = [], 0
        portion.append(key)
        size += length
    if portion:
        yield portion
