"""Rate-limited resynchronization of an edge's copy.

It is used for a new copy, and for one that is further behind than the retained history. The edge
lists all keys in scope, and then fetches the values that differ.

At the rate limit, that can take longer than the cluster retains any one revision. Each request
therefore reads the current revision, while a watch collects the changes since the first. These
changes override what was read, which gives the exact state at the last revision. The copy switches
to that state atomically.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import trio

from paxos.client.client import Client
from paxos.core.client.events import Done
from paxos.core.state_machine import CommandFailed
from paxos.edge.failures import apply_locally
from paxos.edge.formats import read_full_revisions
from paxos.logging.setup import NodeLog
from statemachines.config_copy.machine import ALL_DELETIONS_MARKER, MODE_UPDATE
from statemachines.config_copy.requests import (
    CopyPosition,
    Item,
    KeyInfo,
    changes_since_query,
    decode_deleted_keys,
    decode_item,
    decode_key_infos,
    deleted_keys_query,
    item_query,
    key_info_query,
    switch_state_commands,
)
from statemachines.edge_config.client import RevisionCompacted, decode_failure
from statemachines.edge_config.format import (
    DEFAULT_LIMITS,
    FORMAT_WITH_LEASES,
)
from statemachines.edge_config.mvcc import KEY, REVISION

FETCH_BATCH_SIZE = 256
"""The maximum number of values requested in one batch."""

RETRY_DELAY_S = 0.5
"""The delay after a watch response without progress, which only a faulty relay sends."""


class RateLimiter:
    """A download rate limit that allows bursts of one second's worth of data.

    Args:
        rate: The limit in bytes per second.
    """

    def __init__(self, rate: int) -> None:
        self.rate = rate
        self._available_at = 0.0

    async def consume(self, count: int) -> None:
        """Account for ``count`` received bytes, and sleep until the rate limit allows more."""
        now = trio.current_time()
        self._available_at = max(self._available_at, now) + count / self.rate
        await trio.sleep(max(0.0, self._available_at - now - 1))


class _ResyncSource:
    """The cluster or a relay during one resynchronization, and the changes that it has reported.

    Attributes:
        changes: The latest change of each key, from the first revision seen up to ``through``.
        through: The revision up to which ``changes`` is complete.
        max_revision: The highest revision that a response has reflected.
    """

    def __init__(
        self,
        client: Client,
        machine: str,
        scope: Sequence[str],
        max_age: float | None,
    ) -> None:
        self._client = client
        self._machine = machine
        self._scope = scope
        self._max_age = max_age
        self.changes: dict[str, Item] = {}
        self.through = self.max_revision = 0

    async def names(
        self, prefix: str, start: str, limit: int
    ) -> tuple[list[KeyInfo], str | None, int]:
        """Return one page of current keys, the start of the next page, and the bytes received."""
        data = await self._read(key_info_query(prefix, start, limit, None, FORMAT_WITH_LEASES))
        revision, names, next_start = decode_key_infos(data)
        self.max_revision = max(self.max_revision, revision)
        return names, next_start, len(data)

    async def revision(self) -> int:
        """Return the current revision."""
        await self.names(self._scope[0], "", 1)
        return self.max_revision

    async def values(self, keys: Sequence[str]) -> tuple[list[Item], int]:
        """Return the current versions of those ``keys`` that exist, and the bytes received."""
        # Without a revision, a relay would return its own pending writes.
        revision = await self.revision() if self._max_age is None else None
        queries = [item_query(key, revision, FORMAT_WITH_LEASES) for key in keys]
        items, size = [], 0
        for outcome in await self._client.read_many(self._machine, queries, max_age=self._max_age):
            if not isinstance(outcome, Done):
                raise self._client.error(outcome)
            read_revision, item = decode_item(outcome.data)
            self.max_revision = max(self.max_revision, read_revision)
            size += len(outcome.data)
            if item is not None:
                items.append(item)
        return items, size

    async def deletions(self, after: int) -> list[Item]:
        """Return the deletions after a revision and ``ALL_DELETIONS_MARKER``, if they are known.

        A comparison of keys misses those that were created and deleted in between.
        """
        try:
            keys = decode_deleted_keys(
                await self._read(deleted_keys_query(self._scope, after, FORMAT_WITH_LEASES))
            )
        except CommandFailed as failure:
            if isinstance(decode_failure(failure), RevisionCompacted):
                return []  # the source has not recorded deletions that far back
            raise
        return [] if keys is None else [ALL_DELETIONS_MARKER, *map(_make_tombstone, keys)]

    async def watch(self) -> None:
        """Collect changes until cancelled. A pending watch survives compaction."""
        while True:
            query = changes_since_query(self._scope, self.through, FORMAT_WITH_LEASES)
            await self._collect_changes((await self._client.watch_once(self._machine, query))[1])

    async def catch_up(self) -> None:
        """Collect the changes up to the highest revision seen."""
        while self.through < self.max_revision:
            query = changes_since_query(self._scope, self.through, FORMAT_WITH_LEASES)
            await self._collect_changes(await self._read(query))

    async def _collect_changes(self, data: bytes) -> None:
        through, items, _ = await read_full_revisions(data, self._scope, self._read)
        if through <= self.through:
            await trio.sleep(RETRY_DELAY_S)
            return
        self.changes.update((item[KEY], item) for item in items)
        self.through = through

    async def _read(self, query: bytes) -> bytes:
        return (await self._client.read(self._machine, query, max_age=self._max_age)).data


class Resynchronizer:
    """Resynchronizes one edge's copy.

    Args:
        machine: The state machine name of the configuration store, on both sides.
        local: A client of the edge's local replica.
        rate_limiter: The download rate limit.
        log: Logs each resynchronization.
    """

    def __init__(
        self, machine: str, local: Client, rate_limiter: RateLimiter, log: NodeLog
    ) -> None:
        self._machine = machine
        self._local_client = local
        self._rate_limiter = rate_limiter
        self._log = log
        # The values of an interrupted attempt, which the next one reuses if they are still current.
        self._fetched_items: dict[str, Item] = {}
        self._fetch_origin = ("", False)  # the cluster ID, and whether it was a relay

    async def load(
        self,
        client: Client,
        target: CopyPosition,
        mode: int,
        *,
        max_age: float | None,
        check_source: Callable[[], Awaitable[None]],
    ) -> CopyPosition:
        """Bring the copy to the source's current state, and return its new position.

        Args:
            client: A client of the source: the cluster or a relay.
            target: The cluster ID and scope, and for ``MODE_UPDATE`` the revision that the copy
                reflects.
            mode: The resynchronization mode; see ``switch_state_commands``.
            max_age: The maximum staleness of the source, in seconds. None if the source is a relay.
            check_source: Called after each batch of values, and after the download. If it raises,
                the copy stays as it is, and no later attempt uses the unchecked values.
        """
        if self._fetch_origin != (origin := (target.cluster_id, max_age is None)):
            self._fetched_items, self._fetch_origin = {}, origin
        local_keys = await self._list_local_keys(target.scope) if mode == MODE_UPDATE else {}
        source = _ResyncSource(client, self._machine, target.scope, max_age)
        source.through = await source.revision()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(source.watch)
            items = await self._fetch_differences(source, target.scope, local_keys, check_source)
            nursery.cancel_scope.cancel()
        await source.catch_up()
        items |= source.changes
        deletions = await source.deletions(target.revision) if mode == MODE_UPDATE else []
        await check_source()
        # A key that exists in the new state was deleted later, or its revision shows the change.
        transient_deletions = [
            each for each in deletions if each[KEY] not in local_keys and each[KEY] not in items
        ]
        target = target._replace(revision=source.through)
        for command in switch_state_commands(
            target, [*items.values(), *transient_deletions], mode, FORMAT_WITH_LEASES
        ):
            await apply_locally(self._local_client, self._machine, command)
        self._fetched_items = {}
        self._log.info(
            "copy brought up to date",
            code="resynchronized",
            revision=target.revision,
            changed=len(items),
        )
        return target

    async def _list_local_keys(self, scope: Sequence[str]) -> dict[str, KeyInfo]:
        """Return the keys of the copy, which does not change during a resynchronization."""
        local = _ResyncSource(self._local_client, self._machine, scope, None)
        return await _list_all_keys(local, scope, DEFAULT_LIMITS.answer_items_max, None)

    async def _fetch_differences(
        self,
        source: _ResyncSource,
        scope: Sequence[str],
        local_keys: Mapping[str, KeyInfo],
        check_source: Callable[[], Awaitable[None]],
    ) -> dict[str, Item]:
        """Return the versions that the copy lacks, and a deletion for each key that is gone."""
        rate = self._rate_limiter.rate
        limit = max(1, min(rate // 100, DEFAULT_LIMITS.answer_items_max))
        remote_keys = await _list_all_keys(source, scope, limit, self._rate_limiter)
        missing = [name for key, name in remote_keys.items() if local_keys.get(key) != name]
        fetched_items = self._fetched_items
        sizes = {
            key: len(key) + size
            for key, revision, size in missing
            if key not in fetched_items or fetched_items[key][REVISION] != revision
        }
        for keys in split_batches(sizes, rate):
            values, size = await source.values(keys)
            await check_source()  # another cluster can have the same key at the same revision
            fetched_items.update((item[KEY], item) for item in values)
            await self._rate_limiter.consume(size)
        # A key that was deleted after it was listed is among the source's changes.
        items = {name.key: fetched_items[name.key] for name in missing if name.key in fetched_items}
        return items | {key: _make_tombstone(key) for key in local_keys if key not in remote_keys}


def _make_tombstone(key: str) -> Item:
    return key, None, "", 0, 0, 0, 0


async def _list_all_keys(
    source: _ResyncSource, scope: Sequence[str], limit: int, limiter: RateLimiter | None
) -> dict[str, KeyInfo]:
    info_by_key: dict[str, KeyInfo] = {}
    for prefix in scope:
        start: str | None = ""
        while start is not None:
            names, start, size = await source.names(prefix, start, limit)
            info_by_key |= {name.key: name for name in names}
            if limiter is not None:
                await limiter.consume(size)
    return info_by_key


def split_batches(sizes: Mapping[str, int], bytes_max: int) -> Iterator[list[str]]:
    """Split keys into batches whose values total at most ``bytes_max`` bytes.

    A key whose value exceeds that limit gets a batch to itself.
    """
    batch: list[str] = []
    size = 0
    for key, length in sizes.items():
        if len(batch) == FETCH_BATCH_SIZE or (batch and size + length > bytes_max):
            yield batch
            batch, size = [], 0
        batch.append(key)
        size += length
    if batch:
        yield batch
