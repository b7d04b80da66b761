"""The typed client of the configuration store.

``EdgeConfigClient`` combines the request builders and response decoders over any ``MachineClient``,
and does not depend on an event loop or transport. This module also re-exports the builders,
decoders and result types.

A request that the state machine would reject regardless of its state raises ``RequestInvalid``
before it is sent. A watch delivers every event once and in order, or raises an error.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from contextlib import suppress
from typing import Any, Self, TypeVar

from paxos.core.client.urgency import LockHandoverCommand, UrgentCommand
from paxos.core.state_machine import CommandFailed
from statemachines.common.client import Level, MachineClient

# Re-exported, so that callers can import these errors from this module.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import MachineCaller, request, response_staleness_s
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.edge_config.bulk_import import BulkImport
from statemachines.edge_config.format import (
    BYTES,
    DEFAULT_LIMITS,
    EDGE_STATUS,
    FORMAT,
    JSON,
    EdgeConfigLimits,
)
from statemachines.edge_config.keys import VerbatimKey
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded
from statemachines.edge_config.lease_requests import (
    LeaseGivenUp,
    LeaseGranted,
    LeaseRenewed,
    LeaseState,
    Position,
    decode_grant_response,
    decode_lease,
    decode_position,
    decode_renew_response,
    decode_revoke_response,
    grant_command,
    lease_query,
    position_query,
    renew_command,
    revoke_command,
)
from statemachines.edge_config.requests import (
    changes_since_query,
    compact_command,
    compare_and_set_command,
    delete_command,
    get_query,
    history_query,
    import_commands,
    internal_range_query,
    json_value,
    put_command,
    range_query,
    retain_command,
    stats_query,
    transaction_command,
    watch_query,
)
from statemachines.edge_config.responses import (
    decode_compare_and_set,
    decode_delete,
    decode_failure,
    decode_get,
    decode_history,
    decode_page,
    decode_put,
    decode_retention,
    decode_stats,
    decode_summary_page,
    decode_transaction,
    decode_value,
    decode_watch,
    decode_watch_part,
)
from statemachines.edge_config.types import (
    CompareAndSetResult,
    Condition,
    Delete,
    DeleteResult,
    Event,
    Get,
    GetResult,
    HistoryPage,
    ImportResult,
    KeySummary,
    KeysUnavailable,
    KeyValue,
    Operation,
    Page,
    Put,
    PutResult,
    RetentionResult,
    RevisionCompacted,
    RevisionInFuture,
    Stats,
    SummaryPage,
    TransactionResult,
    WatchBatch,
)
from statemachines.edge_config.wait_queues import QUEUE_MARKER

__all__ = [
    "AnswerInvalid",
    "CompareAndSetResult",
    "Condition",
    "Delete",
    "DeleteResult",
    "EdgeConfigClient",
    "Event",
    "Get",
    "GetResult",
    "HistoryPage",
    "ImportResult",
    "KeySummary",
    "KeyValue",
    "KeyValues",
    "KeysUnavailable",
    "LeaseEnded",
    "Operation",
    "Page",
    "Put",
    "PutResult",
    "RequestInvalid",
    "RetentionResult",
    "RevisionCompacted",
    "RevisionInFuture",
    "Stats",
    "SummaryPage",
    "TransactionResult",
    "VerbatimKey",
    "WatchBatch",
    "WatchBatches",
    "WatchEvents",
    "compact_command",
    "compare_and_set_command",
    "decode_compare_and_set",
    "decode_delete",
    "decode_failure",
    "decode_get",
    "decode_history",
    "decode_page",
    "decode_put",
    "decode_retention",
    "decode_stats",
    "decode_summary_page",
    "decode_transaction",
    "decode_value",
    "decode_watch",
    "decode_watch_part",
    "delete_command",
    "get_query",
    "history_query",
    "import_commands",
    "json_value",
    "put_command",
    "range_query",
    "retain_command",
    "stats_query",
    "transaction_command",
    "watch_query",
]


_T = TypeVar("_T")

# --- client ---------------------------------------------------------------------------------------


class EdgeConfigClient:
    """An async client for the configuration store.

    Args:
        client: The connection to the cluster.
        machine: The name under which the cluster hosts the state machine.
        limits: The store's limits, which should match the cluster's.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str = "config",
        limits: EdgeConfigLimits = DEFAULT_LIMITS,
    ) -> None:
        self._client = client
        self._machine = machine
        self._caller = MachineCaller(client, machine, decode_failure)
        self._limits = limits

    async def put(
        self, key: str, value: bytes, content_type: str = BYTES, lease: int = 0
    ) -> PutResult:
        """Write a value; see ``put_command``. If ``lease`` is given, the key expires with it.

        Raises:
            LeaseEnded: The lease has ended. Nothing was written.
        """
        if lease:
            put = Put(key, value, content_type, lease)
            result = await self.transaction([], [put])
            return PutResult(result.revision, result.slot)
        command = put_command(key, value, content_type, self._limits)
        slot, data = await self._caller.execute(command)
        return decode_put(data, slot)

    async def put_json(self, key: str, document: object) -> PutResult:
        """Write a document as JSON; see ``json_value``."""
        return await self.put(key, json_value(document), JSON)

    async def delete(self, key: str) -> DeleteResult:
        """Delete a key. Deleting an absent key is not an error."""
        slot, data = await self._caller.execute(delete_command(key, self._limits))
        return decode_delete(data, slot)

    async def compare_and_set(
        self, key: str, expected: int | bytes | None, value: bytes, content_type: str = BYTES
    ) -> CompareAndSetResult:
        """Write a value if the key is in the expected state; see ``compare_and_set_command``."""
        command = compare_and_set_command(key, expected, value, content_type, self._limits)
        slot, data = await self._caller.execute(command)
        return decode_compare_and_set(data, slot)

    async def transaction(
        self,
        conditions: Sequence[Condition],
        then: Sequence[Operation],
        otherwise: Sequence[Operation] = (),
    ) -> TransactionResult:
        """Atomically run one of two branches; see ``transaction_command``."""
        command = transaction_command(conditions, then, otherwise, self._limits)
        if any(isinstance(each, Put) and each.lease and QUEUE_MARKER in each.key for each in then):
            command = LockHandoverCommand(command)  # a recipe joins a wait queue, or takes its turn
        slot, data = await self._caller.execute(command)
        return decode_transaction(data, slot)

    async def grant(self, seconds: float) -> LeaseGranted:
        """Create a lease. Keys that are attached to it are deleted when it ends.

        The lease expires after ``seconds`` of replicated time without a renewal, or up to 0.1 s
        later in an idle cluster. Replicated time keeps running during a leader failover.
        """
        slot, data = await self._caller.execute_or_undo(
            UrgentCommand(grant_command(seconds, self._limits)),
            lambda response: [revoke_command(decode_grant_response(response, 0).lease)],
        )
        return decode_grant_response(data, slot)

    async def renew(self, lease: int) -> LeaseRenewed:
        """Restart a lease's TTL. Raise ``LeaseEnded`` if the lease has already ended."""
        slot, data = await self._caller.execute(UrgentCommand(renew_command(lease)))
        return decode_renew_response(data, slot)

    async def end(self, lease: int) -> LeaseGivenUp:
        """Revoke a lease and delete its keys at one revision.

        It is not an error if the lease has already ended.
        """
        slot, data = await self._caller.execute(LockHandoverCommand(revoke_command(lease)))
        return decode_revoke_response(data, slot)

    async def lease(self, lease: int, level: Level = "linearizable") -> LeaseState:
        """Return a lease's TTL and attached keys."""
        slot, data = await self._caller.query(lease_query(lease), level)
        return decode_lease(data, slot)

    async def position(self, key: str, holders: str | None = None) -> Position:
        """Locate a recipe's key in its wait queue, with a session read.

        :meta private:
        """
        _, data = await self._caller.query(position_query(key, holders), "session")
        return decode_position(data)

    async def compact(self, revision: int) -> RetentionResult:
        """Discard history before ``revision``."""
        slot, data = await self._caller.execute(compact_command(revision))
        return decode_retention(data, slot)

    async def retain(self, revisions: int) -> RetentionResult:
        """Set the retention policy to keep the last ``revisions`` revisions."""
        slot, data = await self._caller.execute(retain_command(revisions))
        return decode_retention(data, slot)

    async def import_entries(
        self,
        entries: Iterable[Put],
        progress: Callable[[int], object] = lambda _written_count: None,
    ) -> ImportResult:
        """Write many entries as a sequence of size-limited transactions.

        All entries are validated before the first is sent. The import is not atomic: after an
        error, the earlier transactions remain applied, and so may later ones that were in flight.
        The error's notes say which keys were written. It is safe to repeat the import.

        Args:
            entries: The entries to write, each key at most once.
            progress: Called with a number ``n`` whenever the first ``n`` entries are written.
                After an error, you can resume with ``entries[n:]`` if ``n < len(entries)``.
                Otherwise the import is complete.

        Raises:
            RequestInvalid: An entry is invalid, or there are no entries.
        """
        bulk = BulkImport(entries, self._limits)
        with bulk.annotating_errors():
            return await self.run_import(bulk, progress)

    async def run_import(self, bulk: BulkImport, progress: Callable[[int], object]) -> ImportResult:
        """Like ``import_entries``, for a caller that reports the state of ``bulk`` itself.

        :meta private:
        """
        await bulk.send(self._caller, progress)
        return bulk.result

    async def get(
        self,
        key: str,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> GetResult:
        """Read one key, at the current or a retained revision.

        ``max_age`` requests bounded staleness: any replica may respond if it can prove that its
        state is at most that many seconds old.
        """
        query = get_query(key, revision, self._limits)
        return await self._query(decode_get, query, level, max_age)

    async def page(
        self,
        prefix: str = "",
        *,
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> Page:
        """Read one page of keys with their values; see ``range_query`` and ``get``."""
        query = range_query(
            prefix,
            start=start,
            stop=stop,
            limit=limit,
            revision=revision,
            any_key=True,
            limits=self._limits,
        )
        return await self._query(decode_page, query, level, max_age)

    async def summary_page(
        self,
        prefix: str = "",
        *,
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> SummaryPage:
        """Read one page of keys without their values; see ``range_query`` and ``get``."""
        query = range_query(
            prefix,
            start=start,
            stop=stop,
            limit=limit,
            revision=revision,
            keys_only=True,
            any_key=True,
            limits=self._limits,
        )
        return await self._query(decode_summary_page, query, level, max_age)

    async def _internal_page(
        self, prefix: str, start: str, revision: int | None, level: Level
    ) -> SummaryPage:
        """Like ``summary_page``, but the server may omit all except the internal keys of sites."""
        query = internal_range_query(prefix, start, revision, self._limits)
        with suppress(CommandFailed):  # the server lacks that query, or the next one fails too
            return await self._query(decode_summary_page, query, level, None)
        return await self.summary_page(prefix, start=start, revision=revision, level=level)

    def items(
        self,
        prefix: str = "",
        *,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> KeyValues:
        """Iterate over all keys with a prefix; see ``KeyValues``."""
        return KeyValues(self, prefix, revision, level, max_age)

    async def history(
        self, key: str, after: int = 0, limit: int | None = None, level: Level = "linearizable"
    ) -> HistoryPage:
        """Read a key's retained changes after a revision, oldest first."""
        slot, data = await self._caller.query(history_query(key, after, limit, self._limits), level)
        return decode_history(data, slot)

    async def stats(self, level: Level = "linearizable") -> Stats:
        """Return the store's statistics."""
        slot, data = await self._caller.query(stats_query(), level)
        return decode_stats(data, slot)

    async def changes_since(
        self, prefixes: Sequence[str], after: int, level: Level = "linearizable"
    ) -> WatchBatch:
        """Read the next changes below several prefixes. Unlike a watch, this does not wait."""
        return await _read_complete_revisions(
            lambda after, skip: self._caller.query(
                changes_since_query(prefixes, after, self._limits, skip=skip), level
            ),
            after,
        )

    async def is_edge(self, level: Level = "linearizable") -> bool:
        """Return whether the server is an edge, not a replica."""
        try:
            await self._caller.query(request(FORMAT, EDGE_STATUS), level)
        except CommandFailed:
            return False  # only an edge supports this query
        return True

    def watch_batches(
        self, pattern: str = "", *, after: int | None = None, exact: bool = False
    ) -> WatchBatches:
        """Iterate indefinitely over changes, in batches of whole revisions.

        Args:
            pattern: A prefix, or a key if ``exact`` is true.
            after: The last revision already seen. None starts within one round trip; await the
                result to wait for that.
            exact: Whether to watch one key instead of a prefix.
        """
        return WatchBatches(self, pattern, after, exact)

    def watch(
        self, pattern: str = "", *, after: int | None = None, exact: bool = False
    ) -> WatchEvents:
        """Iterate over individual events. The arguments are those of ``watch_batches``."""
        return WatchEvents(self.watch_batches(pattern, after=after, exact=exact))

    async def watch_once(self, pattern: str, after: int, exact: bool = False) -> WatchBatch:
        """Wait for the next batch of a watch. ``watch_batches`` calls this in a loop.

        Raises:
            RevisionCompacted: Events after ``after`` have been compacted.
        """
        batch = await _read_complete_revisions(
            lambda after, skip: self._caller.watch(
                watch_query(pattern, after, exact, self._limits, any_key=True, skip=skip)
            ),
            after,
        )
        if batch.revision <= after:
            raise AnswerInvalid(
                f"a watch after revision {after} returned revision {batch.revision}"
            )
        return batch

    async def _query(
        self,
        decode: Callable[[bytes, int, float | None], _T],
        query: bytes,
        level: Level,
        max_age: float | None,
    ) -> _T:
        """Run a query that supports bounded staleness, and decode its response."""
        response = await self._caller.query(query, level, max_age)
        return decode(response[1], response[0], response_staleness_s(response))


async def _read_complete_revisions(
    fetch: Callable[[int, int], Awaitable[tuple[int, bytes]]], after: int
) -> WatchBatch:
    """Return the next batch, joining the parts of a revision that exceeds one response."""
    events: list[Event] = []
    skip = 0
    while True:
        slot, data = await fetch(after, skip)
        part, skip = decode_watch_part(data, slot)
        events += part.events
        if not skip or part.revision > after:
            # An incomplete last revision is requested again by the next call.
            complete_events = (
                [each for each in events if each.revision <= part.revision] if skip else events
            )
            return WatchBatch(tuple(complete_events), part.revision, slot)


# These are iterators, not generators, so that leaving an ``async for`` early needs no cleanup.


class KeyValues:
    """An iterator over all keys with a prefix, in order. All pages are read at the same revision.

    Iteration raises ``RevisionCompacted`` if the node no longer retains that revision, which
    ``client.config.list`` avoids. To follow later changes without a gap, start a watch with
    ``after=revision``.

    Attributes:
        age: For a read with ``max_age``, the staleness of the first page, in seconds.
    """

    def __init__(
        self,
        config: EdgeConfigClient,
        prefix: str,
        revision: int | None,
        level: Level,
        max_age: float | None = None,
    ) -> None:
        self.age: float | None = None
        self._config_client = config
        self._prefix = prefix
        self._revision = revision  # None until the first page arrives
        self._level: Level = level
        self._max_age = max_age
        self._next_key: str | None = ""  # the start of the next page; None after the last page
        self._items: deque[KeyValue] = deque()

    @property
    def revision(self) -> int:
        """The revision at which all keys are read.

        Raises:
            RuntimeError: Iteration has not started, so the revision is not known yet.
        """
        if self._revision is None:
            raise RuntimeError("the revision is not known until iteration has started")
        return self._revision

    def __aiter__(self) -> KeyValues:
        return self

    async def __anext__(self) -> KeyValue:
        while not self._items:
            if self._next_key is None:
                raise StopAsyncIteration
            page = await self._config_client.page(
                self._prefix,
                start=self._next_key,
                revision=self._revision,
                level=self._level,
                max_age=self._max_age,
            )
            self._items.extend(page.items)
            self._next_key, self._revision = page.next_key, page.revision
            if self._max_age is not None:
                self.age, self._max_age = page.age, None
            if self._level == "linearizable":
                # A past revision is identical on all nodes, so later pages need no read barrier. A
                # session read still makes a lagging node catch up first.
                self._level = "session"
        return self._items.popleft()


class WatchBatches:
    """An endless iterator over changes, in batches of whole revisions.

    To resume later without gaps or duplicates, save the ``revision`` of the last processed batch
    and pass it as ``after``. Iteration raises ``RevisionCompacted`` if events were compacted before
    they could be delivered.
    """

    def __init__(
        self, config: EdgeConfigClient, pattern: str, after: int | None, exact: bool
    ) -> None:
        self._config_client = config
        self._pattern = pattern
        self._last_revision = after
        self._is_exact_key = exact
        if after is None:
            self._await_initial_stats = config._caller.start_query(stats_query())

    def __await__(self) -> Generator[Any, None, Self]:
        """Wait until the watch has started, and return it. It reports every later change."""
        yield from self._revision().__await__()
        return self

    def __aiter__(self) -> WatchBatches:
        return self

    async def __anext__(self) -> WatchBatch:
        batch = await self._config_client.watch_once(
            self._pattern, await self._revision(), self._is_exact_key
        )
        self._last_revision = batch.revision
        return batch

    async def _revision(self) -> int:
        """Return the last revision seen, which at first is the one at which the watch started."""
        if self._last_revision is None:
            slot, data = await self._await_initial_stats()
            if self._last_revision is None:  # another task may be iterating already
                self._last_revision = decode_stats(data, slot).revision
        return self._last_revision


class WatchEvents:
    """An iterator over the individual events of ``WatchBatches``.

    The events of a transaction share one revision. If you stop between two of them and resume from
    that revision, you miss the rest. ``WatchBatches`` never splits a revision.
    """

    def __init__(self, batches: WatchBatches) -> None:
        self._batches = batches
        self._events: deque[Event] = deque()

    def __await__(self) -> Generator[Any, None, Self]:
        """Wait until the watch has started, and return it. It reports every later change."""
        _ = yield from self._batches.__await__()
        return self

    def __aiter__(self) -> WatchEvents:
        return self

    async def __anext__(self) -> Event:
        while not self._events:
            self._events.extend((await anext(self._batches)).events)
        return self._events.popleft()
