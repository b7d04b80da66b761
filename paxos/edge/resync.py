"""Brings a copy to the present state of what is followed by the difference, within a budget.

That is for a copy that was away for longer than history is kept, and for a new one. It asks for
the names of all keys in scope, then for the values that the copy lacks, all as of one revision. The
copy goes over in one step.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple

import trio

from paxos.client.client import Client
from paxos.core.client_events import Done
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
"""Values that are asked for together, at most."""


class RateLimiter:
    """Keeps what is fetched below a rate. A second's worth may come at once.

    Args:
        rate: Bytes per second.
    """

    def __init__(self, rate: int) -> None:
        self.rate = rate
        self._spent_until = 0.0

    async def spend(self, count: int) -> None:
        """Note that so many bytes came; wait until more may."""
        now = trio.current_time()
        self._spent_until = max(self._spent_until, now) + count / self.rate
        await trio.sleep(max(0.0, self._spent_until - now - 1))


class Resynchronizer:
    """Loads one copy.

    Args:
        machine: The name of the configuration, in the cluster and at the edge.
        scope: Prefixes of the keys that are followed.
        local: A client of the edge's own replica.
        budget: What may be fetched.
        log: Is told of each load.
    """

    def __init__(
        self, machine: str, scope: Sequence[str], local: Client, budget: RateLimiter, log: NodeLog
    ) -> None:
        self._machine = machine
        self._scope = scope
        self._local = local
        self._budget = budget
        self._log = log

    async def load(self, client: Client, to: About, how: int, *, max_age: float | None) -> About:
        """Bring the copy to the present state; return where it is then.

        Args:
            client: Of what is followed.
            to: Which life and scope; its revision says nothing.
            how: As of ``switch_commands``.
            max_age: How old the state may be, in seconds; None if the client talks to an edge.
        """
        known = (await self._names(self._local, None))[1] if how == GOES_ON else {}
        revision, there = await self._names(client, max_age)
        lacking = {key: name.size for key, name in there.items() if known.get(key) != name}
        items: list[Item] = [(key, None, "", 0, 0, 0, 0) for key in known if key not in there]
        for keys in portions(lacking, self._budget.rate):
            items += await self._values(client, keys, revision, max_age)
        to = to._replace(revision=revision)
        for command in switch_commands(to, items, how):
            await self._local.submit(self._machine, command)
        self._log.info("copy brought up to date", revision=revision, changed=len(items))
        return to

    async def _names(self, client: Client, max_age: float | None) -> tuple[int, dict[str, Name]]:
        """Return a revision, and the keys in scope as they were then."""
        limit = max(1, min(self._budget.rate // 100, DEFAULT_LIMITS.answer_items_max))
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
                    await self._budget.spend(len(answer.data))
        assert revision is not None  # a scope has a prefix
        return revision, there

    async def _values(
        self, client: Client, keys: Sequence[str], revision: int, max_age: float | None
    ) -> list[Item]:
        """Read keys as they were at a revision."""
        items: list[Item] = []
        queries = [get_query(key, revision) for key in keys]
        for outcome in await client.read_many(self._machine, queries, max_age=max_age):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            item = decode_get(outcome.data).item
            if item is not None:
                items.append(astuple(item))
            await self._budget.spend(len(outcome.data))
        return items


def portions(sizes: Mapping[str, int], bytes_max: int) -> Iterator[list[str]]:
    """Cut keys into lists whose values are no more than so many bytes, unless one alone is."""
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
