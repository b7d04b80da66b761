"""An async client that gives the configuration store etcd's semantics."""

from __future__ import annotations

from typing import Final, cast

from paxos.core.client.urgency import UrgentCommand
from paxos.errors import RequestForbidden
from statemachines.common.client import Level, MachineClient
from statemachines.common.fields import Fields
from statemachines.common.requests import MachineCaller
from statemachines.edge_config.kv import calls, ranges, requests
from statemachines.edge_config.kv.keys import text_to_key
from statemachines.edge_config.kv.ranges import Row
from statemachines.edge_config.kv.requests import RangeOp
from statemachines.edge_config.kv.types import (
    Changes,
    DeleteRange,
    DeleteResult,
    Event,
    KeyCompacted,
    Put,
    PutResult,
    Range,
    RangeResult,
    ReadOnlyEdge,
    SortTarget,
    Status,
    Txn,
    TxnResult,
    UpgradeNeeded,
)

READ_RESTARTS_MAX: Final = 5
"""How often a read of the current state starts again if its revision is compacted between pages."""


class KvClient:
    """A client with binary keys, ranges, nested transactions and chosen lease IDs.

    Every method raises a subclass of ``KvError`` if the store rejects the request.

    Args:
        client: The connection to the cluster, or to an edge.
        machine: The name under which the cluster hosts the configuration store.
        max_age: If given, a read that would be linearizable may be this many seconds stale instead.
    """

    def __init__(
        self, client: MachineClient, machine: str = "config", max_age: float | None = None
    ) -> None:
        self._caller = MachineCaller(client, machine, calls.decode_failure)
        self._max_age = max_age

    # --- keys -------------------------------------------------------------------------------------

    async def range(self, read: Range, serializable: bool = False) -> RangeResult:
        """Read keys at one revision. A serializable read needs no quorum, and may be stale."""
        range_op = calls.to_range_op(read)
        for _ in range(READ_RESTARTS_MAX if read.revision <= 0 else 0):
            try:
                return await self._read_pages(range_op, serializable)
            except KeyCompacted:
                continue
        return await self._read_pages(range_op, serializable)

    async def put(self, put: Put) -> PutResult:
        """Write a key."""
        _, data = await self._caller.execute(calls.write_command(put))
        return cast(PutResult, calls.decode_result(data))

    async def delete(self, delete: DeleteRange) -> DeleteResult:
        """Delete a range of keys atomically."""
        _, data = await self._caller.execute(calls.write_command(delete))
        return cast(DeleteResult, calls.decode_result(data))

    async def txn(self, txn: Txn, serializable: bool = False) -> TxnResult:
        """Run a transaction. One without puts and deletions is a query, which an edge can serve."""
        operation = calls.to_op(txn)
        if requests.has_writes(operation):
            _, data = await self._caller.execute(calls.encode(requests.WRITE, operation))
            return cast(TxnResult, calls.decode_result(data))
        _, (_, result) = await self._read(2, calls.encode(requests.READ, operation), serializable)
        return cast(TxnResult, calls.to_result(result))

    async def compact(self, revision: int) -> int:
        """Discard the history before ``revision``, and return the current revision."""
        return cast(int, (await self._execute(1, requests.COMPACT, revision))[0])

    async def changes(
        self, key: bytes, end: bytes, after: int, *, wait: bool, brief: bool = False
    ) -> Changes:
        """Return the next events after a revision, in whole revisions.

        With ``wait``, this returns once there is an event, or once ``after`` is about to be
        compacted. Without it, this is a linearizable read. With ``brief``, an event with a large
        value may be returned as a ``LargeEvent``.
        """
        kind = requests.BRIEF_CHANGES if brief else requests.CHANGES
        events: list[Event] = []
        query = calls.changes_query(key, end, after, 0, kind)
        try:
            _, data = await (self._caller.watch(query) if wait else self._query(query))
            while True:
                page, skip = calls.decode_changes(data)
                events += page.events
                if not skip:
                    return Changes(page.through, tuple(events), page.revision)
                # A watch also waits for a lagging node, and the rest of the revision ends the wait.
                _, data = await self._caller.watch(
                    calls.changes_query(key, end, page.through, skip, kind)
                )
        except KeyCompacted as error:
            raise KeyCompacted(str(error), error.oldest + 1) from None

    async def status(self) -> Status:
        """Return the store's revisions and size."""
        slot, (revision, oldest, size) = await self._read(3, calls.encode(requests.STATUS))
        return Status(max(revision, 1), oldest, size, slot)

    # --- leases -----------------------------------------------------------------------------------

    async def grant(self, ttl_s: int, lease: int = 0) -> tuple[int, int, int]:
        """Create a lease, with a chosen ID unless that is 0. Return the revision, ID and TTL."""
        return await self._execute(3, requests.GRANT, ttl_s, lease)

    async def revoke(self, lease: int) -> int:
        """End a lease and delete its keys. Return the revision."""
        return cast(int, (await self._execute(1, requests.REVOKE, lease))[0])

    async def keep_alive(self, lease: int) -> tuple[int, int]:
        """Renew a lease. Return the revision and the TTL, which is 0 if the lease has ended."""
        return await self._execute(2, requests.KEEP_ALIVE, lease)

    async def time_to_live(
        self, lease: int, keys: bool = False
    ) -> tuple[int, int, int, tuple[bytes, ...]]:
        """Return the revision, the seconds left (-1 if ended), the TTL, and optionally the keys."""
        revision, remaining_ttl, granted_ttl, text_keys = await self._execute(
            4, requests.TIME_TO_LIVE, lease, keys
        )
        return revision, remaining_ttl, granted_ttl, tuple(map(text_to_key, text_keys))

    async def leases(self) -> tuple[int, tuple[int, ...]]:
        """Return the revision and all lease IDs; only the caller's unless it may read all keys."""
        try:
            return await self._execute(2, requests.LIST_LEASES, False)
        except RequestForbidden:
            return await self._execute(2, requests.LIST_LEASES, True)

    # --- requests ---------------------------------------------------------------------------------

    async def _execute(self, count: int, kind: int, *fields: object) -> Fields:
        command = calls.encode(kind, *fields)
        is_urgent = kind in (requests.GRANT, requests.KEEP_ALIVE)
        _, data = await self._caller.execute(UrgentCommand(command) if is_urgent else command)
        return calls.decode(data, count)

    async def _query(self, query: bytes, serializable: bool = False) -> tuple[int, bytes]:
        level: Level = "session" if serializable else "linearizable"
        return await self._caller.query(query, level, None if serializable else self._max_age)

    async def _read(
        self, count: int, query: bytes, serializable: bool = False
    ) -> tuple[int, Fields]:
        """Run a query whose response starts with the revision. Return the slot and the fields."""
        slot, data = await self._query(query, serializable)
        fields = calls.decode(data, count)
        if not fields[0] and not serializable and await self._initialize_store():
            slot, data = await self._query(query)
            fields = calls.decode(data, count)
        return slot, fields

    async def _initialize_store(self) -> bool:
        """Move an empty store to revision 1, and return whether a read must be repeated.

        An empty store is reported as revision 1. If a native write then took that revision, a
        watch from the reported revision would miss it.
        """
        try:
            await self._caller.execute(calls.write_command(Txn()))
        except ReadOnlyEdge, UpgradeNeeded:
            return False
        return True

    async def _read_pages(self, read: RangeOp, serializable: bool) -> RangeResult:
        """Read and merge all pages of a range, at the revision of the first."""
        # Merging pages by value needs the values.
        sorts_by_value = read.sort_target == SortTarget.VALUE
        range_op = read._replace(keys_only=False) if sorts_by_value else read
        query = calls.encode(requests.PAGE, range_op, not read.count_only)
        _, (revision, first, count, match_count, start) = await self._read(5, query, serializable)
        rows: list[Row] = list(first)
        while start is not None:
            limit = read.limit
            if limit > 0 and ranges.is_in_key_order(read):
                limit -= len(rows)
            elif limit > 0:
                rows = ranges.merge_rows(range_op, rows)
            include_rows = not read.count_only and (limit > 0 or read.limit <= 0)
            read_revision = read.revision if read.revision > 0 else revision
            query = calls.encode(
                requests.PAGE,
                range_op._replace(key=start, limit=limit, revision=read_revision),
                include_rows,
            )
            # A past revision is the same on every node, so later pages need no read barrier.
            _, (_, page_rows, page_key_count, page_match_count, start) = await self._read(
                5, query, serializable=True
            )
            rows += page_rows
            count, match_count = count + page_key_count, match_count + page_match_count
        kvs = tuple(map(calls.to_key_value, ranges.merge_rows(read, rows)))
        return RangeResult(
            max(revision, 1), kvs, not read.count_only and len(kvs) < match_count, count
        )
