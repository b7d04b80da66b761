"""The client's side of edge configuration: typed requests to bytes, bytes to typed answers.

The upper half is pure: builders make commands and queries, decoders read answers, and neither does
I/O. ``EdgeConfigClient`` below joins them over any object with three async methods; it knows no
event loop, no connection and no node. It guards two things: what the state machine would refuse
without looking at its state is refused here, before it is sent; and a watch hands on every event
once and in order, or ends with an error that says why it cannot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from paxos.core.state_machine import CommandFailed
from statemachines.common.client import Level, MachineClient

# The errors are this module's to raise, so programs find them here.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import (
    Calls,
    age_of,
)
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.edge_config.format import (
    BYTES,
    DEFAULT_LIMITS,
    JSON,
    UNKNOWN_COMMAND,
    EdgeConfigLimits,
)
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded
from statemachines.edge_config.lease_requests import (
    LeaseGivenUp,
    LeaseGranted,
    LeaseRenewed,
    LeaseState,
    LeasesUnavailable,
    decode_given_up,
    decode_granted,
    decode_lease,
    decode_renewed,
    end_command,
    grant_command,
    lease_query,
    renew_command,
)
from statemachines.edge_config.requests import (
    IMPORT_BYTES_MAX,
    compact_command,
    compare_and_set_command,
    delete_command,
    get_query,
    history_query,
    import_commands,
    import_parts,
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

__all__ = [
    "IMPORT_BYTES_MAX",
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
    "delete_command",
    "get_query",
    "history_query",
    "import_commands",
    "import_parts",
    "json_value",
    "put_command",
    "range_query",
    "retain_command",
    "stats_query",
    "transaction_command",
    "watch_query",
]


# --- over a cluster -------------------------------------------------------------------------------


class EdgeConfigClient:
    """Edge configuration over a cluster.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the state machine.
        limits: Bounds, as the cluster has them.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str = "config",
        limits: EdgeConfigLimits = DEFAULT_LIMITS,
    ) -> None:
        self._client = client
        self._machine = machine
        self._calls = Calls(client, machine, decode_failure)
        self._limits = limits

    async def put(
        self, key: str, value: bytes, content_type: str = BYTES, lease: int = 0
    ) -> PutResult:
        """Write a value; see ``put_command``. With a ``lease`` it is deleted when that ends.

        Raises:
            LeaseEnded: The lease is over, and nothing was written.
        """
        if lease:
            put = Put(key, value, content_type, lease)
            done = await self.transaction([], [put])
            return PutResult(done.revision, done.slot)
        command = put_command(key, value, content_type, self._limits)
        # No refusal of a plain put has a type of its own.
        slot, data = await self._client.execute(self._machine, command)
        return decode_put(data, slot)

    async def put_json(self, key: str, document: object) -> PutResult:
        """Write a document as JSON; see ``json_value``."""
        return await self.put(key, json_value(document), JSON)

    async def delete(self, key: str) -> DeleteResult:
        """Delete a key; it is no error if it is absent."""
        slot, data = await self._calls.execute(delete_command(key, self._limits))
        return decode_delete(data, slot)

    async def compare_and_set(
        self, key: str, expected: int | bytes | None, value: bytes, content_type: str = BYTES
    ) -> CompareAndSetResult:
        """Write a value if the key is as expected; see ``compare_and_set_command``."""
        command = compare_and_set_command(key, expected, value, content_type, self._limits)
        slot, data = await self._calls.execute(command)
        return decode_compare_and_set(data, slot)

    async def transaction(
        self,
        conditions: Sequence[Condition],
        then: Sequence[Operation],
        otherwise: Sequence[Operation] = (),
    ) -> TransactionResult:
        """Run one of two branches at one revision; see ``transaction_command``."""
        command = transaction_command(conditions, then, otherwise, self._limits)
        slot, data = await self._calls.execute(command)
        return decode_transaction(data, slot)

    async def grant(self, seconds: float) -> LeaseGranted:
        """Begin a lease: keys that are put with it are deleted when it ends.

        It ends when it was not renewed for ``seconds`` of replicated time, which runs through a
        change of leader too; up to 0.1 s later if nobody writes.

        Raises:
            LeasesUnavailable: Some node may still be of a release that knows no leases.
        """
        try:
            slot, data = await self._calls.execute_or_undo(
                grant_command(seconds, self._limits),
                lambda answer: [end_command(decode_granted(answer, 0).lease)],
            )
        except CommandFailed as failure:
            if str(failure) == UNKNOWN_COMMAND:
                raise LeasesUnavailable from None
            raise
        return decode_granted(data, slot)

    async def renew(self, lease: int) -> LeaseRenewed:
        """Let a lease live on, for its length from now; raises ``LeaseEnded`` if it is over."""
        slot, data = await self._calls.execute(renew_command(lease))
        return decode_renewed(data, slot)

    async def end(self, lease: int) -> LeaseGivenUp:
        """End a lease and delete its keys, at one revision. One that is over is no error."""
        slot, data = await self._calls.execute(end_command(lease))
        return decode_given_up(data, slot)

    async def lease(self, lease: int, level: Level = "linearizable") -> LeaseState:
        """Read how long a lease is, and which keys hang on it."""
        slot, data = await self._calls.query(lease_query(lease), level)
        return decode_lease(data, slot)

    async def compact(self, revision: int) -> RetentionResult:
        """Forget what only reads and watches from before ``revision`` need."""
        slot, data = await self._calls.execute(compact_command(revision))
        return decode_retention(data, slot)

    async def retain(self, revisions: int) -> RetentionResult:
        """Keep the last ``revisions`` revisions from now on."""
        slot, data = await self._calls.execute(retain_command(revisions))
        return decode_retention(data, slot)

    async def import_entries(
        self, entries: Iterable[Put], progress: Callable[[int], object] = lambda _written: None
    ) -> ImportResult:
        """Write many entries in bounded transactions, one after the other.

        All entries are checked before the first is sent. An error between two transactions leaves
        the earlier ones written; to import again is safe.

        Args:
            entries: What to write, each key once.
            progress: Told after each transaction how many entries are written.

        Raises:
            RequestInvalid: An entry is not allowed, or there is none.
        """
        commands = list(import_commands(entries, self._limits))
        if not commands:
            raise RequestInvalid("there is nothing to import")
        written = 0
        for count, command in commands:
            slot, data = await self._calls.execute(command)
            written += count
            progress(written)
        return ImportResult(written, len(commands), decode_transaction(data, slot).revision, slot)

    async def get(
        self,
        key: str,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> GetResult:
        """Read one key, now or as it was at a kept revision.

        With ``max_age``, in seconds, any replica answers that can prove its state to be no older.
        """
        query = get_query(key, revision, self._limits)
        answer = await self._calls.query(query, level, max_age)
        return decode_get(answer[1], answer[0], age_of(answer))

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
            prefix, start=start, stop=stop, limit=limit, revision=revision, limits=self._limits
        )
        answer = await self._calls.query(query, level, max_age)
        return decode_page(answer[1], answer[0], age_of(answer))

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
            limits=self._limits,
        )
        answer = await self._calls.query(query, level, max_age)
        return decode_summary_page(answer[1], answer[0], age_of(answer))

    def items(
        self,
        prefix: str = "",
        *,
        revision: int | None = None,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> KeyValues:
        """Iterate over every key below a prefix; see ``KeyValues``."""
        return KeyValues(self, prefix, revision, level, max_age)

    async def history(
        self,
        key: str,
        after: int = 0,
        limit: int | None = None,
        level: Level = "linearizable",
    ) -> HistoryPage:
        """Read the kept changes of one key after a revision, oldest first."""
        slot, data = await self._calls.query(history_query(key, after, limit, self._limits), level)
        return decode_history(data, slot)

    async def stats(self, level: Level = "linearizable") -> Stats:
        """Read the configuration in numbers."""
        slot, data = await self._calls.query(stats_query(), level)
        return decode_stats(data, slot)

    def watch_batches(
        self, pattern: str = "", *, after: int | None = None, exact: bool = False
    ) -> WatchBatches:
        """Iterate over what happens after a revision, whole revisions at a time, for ever.

        Args:
            pattern: A prefix, or with ``exact`` a key.
            after: The revision that is already known; None begins with the next change.
            exact: Watch one key instead of a prefix.
        """
        return WatchBatches(self, pattern, after, exact)

    def watch(
        self, pattern: str = "", *, after: int | None = None, exact: bool = False
    ) -> WatchEvents:
        """Iterate over events one by one; arguments as for ``watch_batches``."""
        return WatchEvents(self.watch_batches(pattern, after=after, exact=exact))

    async def watch_once(self, pattern: str, after: int, exact: bool = False) -> WatchBatch:
        """Wait for the next batch of a watch; ``watch_batches`` does it again and again.

        Raises:
            RevisionCompacted: Events after ``after`` are no longer kept.
        """
        query = watch_query(pattern, after, exact, self._limits)
        slot, data = await self._calls.watch(query)
        batch = decode_watch(data, slot)
        if batch.revision <= after:
            raise AnswerInvalid(f"a watch from {after} was answered up to {batch.revision}")
        return batch


# Iterators, not generators: whoever leaves an ``async for`` early need not close them.


class KeyValues:
    """Every key below a prefix in order, all as of one revision, however many pages.

    Iterating raises RevisionCompacted if the revision was forgotten between two pages. To go on
    from what was listed without a gap, watch with ``revision`` as ``after``.

    Attributes:
        age: Of a read with ``max_age``: how old the revision was when the first page came.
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
        self._config = config
        self._prefix = prefix
        self._revision = revision  # None until the first page says which one it read
        self._level: Level = level
        self._max_age = max_age
        self._start: str | None = ""  # where the next page begins; None: there is none
        self._items: deque[KeyValue] = deque()

    @property
    def revision(self) -> int:
        """The revision that all keys are read at, once the first was asked for.

        Raises:
            RuntimeError: Nothing was asked for so far.
        """
        if self._revision is None:
            raise RuntimeError("the revision is known once iterating has begun")
        return self._revision

    def __aiter__(self) -> KeyValues:
        return self

    async def __anext__(self) -> KeyValue:
        while not self._items:
            if self._start is None:
                raise StopAsyncIteration
            page = await self._config.page(
                self._prefix,
                start=self._start,
                revision=self._revision,
                level=self._level,
                max_age=self._max_age,
            )
            self._items.extend(page.items)
            self._start, self._revision = page.next_key, page.revision
            if self._max_age is not None:
                self.age, self._max_age = page.age, None
            if self._level == "linearizable":
                # An old revision is the same on every node that has it: no further barrier, but a
                # node asked next that lags behind must catch up with this one first.
                self._level = "session"
        return self._items.popleft()


class WatchBatches:
    """What happens after a revision, whole revisions at a time, for ever.

    To resume later without gap or repeat, keep the ``revision`` of the last batch dealt with and
    begin a new watch with it as ``after``. Iterating raises RevisionCompacted if events were
    forgotten before they could be told.
    """

    def __init__(
        self, config: EdgeConfigClient, pattern: str, after: int | None, exact: bool
    ) -> None:
        self._config = config
        self._pattern = pattern
        self._after = after
        self._exact = exact

    def __aiter__(self) -> WatchBatches:
        return self

    async def __anext__(self) -> WatchBatch:
        if self._after is None:
            self._after = (await self._config.stats()).revision
        batch = await self._config.watch_once(self._pattern, self._after, self._exact)
        self._after = batch.revision
        return batch


class WatchEvents:
    """The events of ``WatchBatches``, one by one.

    Those of one transaction share a revision: whoever stops between two of them and resumes from
    that revision misses the rest. ``WatchBatches`` never splits them.
    """

    def __init__(self, batches: WatchBatches) -> None:
        self._batches = batches
        self._events: deque[Event] = deque()

    def __aiter__(self) -> WatchEvents:
        return self

    async def __anext__(self) -> Event:
        while not self._events:
            self._events.extend((await anext(self._batches)).events)
        return self._events.popleft()
