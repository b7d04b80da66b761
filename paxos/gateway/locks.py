"""The Lock and Election services."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

import trio

from paxos.client.undoable import CLEANUP_TIMEOUT_S
from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.errors import ConnectionDenied, OutcomeUnknown, RequestRefused
from paxos.gateway.callers import CallerRegistry
from paxos.gateway.errors import LEASE_NOT_FOUND
from paxos.gateway.kv import HeaderFactory, encode_key_value
from paxos.gateway.lock_queue import RETRY_DELAY_S, LockQueueRegistry, key_range
from paxos.gateway.watch_feeds import retry_read
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message, RpcError, SendResponse, StatusCode
from paxos.logging.setup import logger
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRange,
    LeaseNotFound,
    Put,
    Range,
    SortOrder,
    SortTarget,
    Txn,
)

DEFAULT_TTL_S = 60
"""The TTL of the lease that is granted for a request without one, as in etcd."""

_CREATE_REVISION, _MOD_REVISION = CompareTarget.CREATE, CompareTarget.MOD
_EQUAL, _GREATER = CompareResult.EQUAL, CompareResult.GREATER


def handlers(callers: CallerRegistry, header: HeaderFactory, nursery: trio.Nursery) -> Handlers:
    """Return the handlers of both services. Their background tasks run in ``nursery``."""
    service = _LockService(callers, header, nursery)
    return {
        "/v3lockpb.Lock/Lock": service.lock,
        "/v3lockpb.Lock/Unlock": service.unlock,
        "/v3electionpb.Election/Campaign": service.campaign,
        "/v3electionpb.Election/Proclaim": service.proclaim,
        "/v3electionpb.Election/Leader": service.leader,
        "/v3electionpb.Election/Observe": service.observe,
        "/v3electionpb.Election/Resign": service.resign,
    }


class _QueueEntry(NamedTuple):
    """A call's key in a queue, with the revisions of its creation and of this call's write."""

    name: bytes
    key: bytes
    lease: int
    create_revision: int
    mod_revision: int

    def cleanup_txn(self) -> Txn:
        """Return the transaction that removes the key of a call that did not get the lock.

        Calls with the same lease share a key, for example when a client retries through another
        gateway. The key must stay if one of the others may have been told that it holds the lock:
        a later call, which has rewritten the key, or an earlier one, if the key is first.
        """
        delete = (DeleteRange(self.key),)
        is_unmodified = Compare(self.key, b"", _MOD_REVISION, _EQUAL, self.mod_revision)
        if self.create_revision == self.mod_revision:
            return Txn((is_unmodified,), delete, ())
        is_first_in_queue = Compare(
            *key_range(self.name), _CREATE_REVISION, _GREATER, self.create_revision - 1
        )
        return Txn((is_unmodified,), (Txn((is_first_in_queue,), (), delete),), ())


class _LockService:
    """The handlers. Errors have the code UNKNOWN, as in etcd, where a client runs these calls."""

    def __init__(
        self, callers: CallerRegistry, header: HeaderFactory, nursery: trio.Nursery
    ) -> None:
        self._callers = callers
        self._make_header = header
        self._nursery = nursery
        self._queues = LockQueueRegistry(nursery)

    async def lock(self, call: Call, request: Message) -> Message:
        entry, revision = await self._acquire(call, request, b"", "mutex")
        return messages.LockResponse(header=self._make_header(revision), key=entry.key)

    async def unlock(self, call: Call, request: Message) -> Message:
        async with self._callers.authenticate(call) as caller:
            result = await caller.kv.delete(DeleteRange(request.key))
        return messages.UnlockResponse(header=self._make_header(result.revision))

    async def campaign(self, call: Call, request: Message) -> Message:
        entry, revision = await self._acquire(call, request, request.value, "election")
        leader = messages.LeaderKey(
            name=entry.name, key=entry.key, rev=entry.create_revision, lease=entry.lease
        )
        return messages.CampaignResponse(header=self._make_header(revision), leader=leader)

    async def proclaim(self, call: Call, request: Message) -> Message:
        leader = _require_leader_key(request)
        put = Put(leader.key, request.value, ignore_lease=True)
        exists = Compare(leader.key, b"", _CREATE_REVISION, _GREATER, 0)
        async with self._callers.authenticate(call) as caller:
            result = await caller.kv.txn(
                Txn((_compare_leader_revision(leader), exists), (put,), ())
            )
        if not result.succeeded:
            raise RpcError(StatusCode.UNKNOWN, "election: not leader")
        return messages.ProclaimResponse(header=self._make_header(result.revision))

    async def resign(self, call: Call, request: Message) -> Message:
        leader = _require_leader_key(request)
        async with self._callers.authenticate(call) as caller:
            result = await caller.kv.txn(
                Txn((_compare_leader_revision(leader),), (DeleteRange(leader.key),), ())
            )
        return messages.ResignResponse(header=self._make_header(result.revision))

    async def leader(self, call: Call, request: Message) -> Message:
        async with self._callers.authenticate(call) as caller:
            result = await caller.kv.range(_oldest_key_query(request.name))
        if not result.kvs:
            raise RpcError(StatusCode.UNKNOWN, "election: no leader")
        return messages.LeaderResponse(
            header=self._make_header(result.revision), kv=encode_key_value(result.kvs[0])
        )

    async def observe(
        self, call: Call, requests: AsyncIterator[Message], send: SendResponse
    ) -> None:
        request = await anext(requests, None)
        if request is None:
            raise RpcError(
                StatusCode.INVALID_ARGUMENT, "paxos: Observe needs a request with a name"
            )
        async with self._callers.authenticate(call) as caller:
            with self._queues.observe(caller.kv, request.name) as observer:
                await observer.wait_until_loaded()
                # The shared copy may lag, and the first response must be current.
                start = await retry_read(lambda: caller.kv.range(_oldest_key_query(request.name)))
                revision, first, reported = start.revision, next(iter(start.kvs), None), None
                while True:
                    if first is not None and first != reported and revision >= start.revision:
                        reported, header = first, self._make_header(revision)
                        await send(
                            messages.LeaderResponse(header=header, kv=encode_key_value(first))
                        )
                    revision, first = await observer.next_leader()

    async def _acquire(
        self, call: Call, request: Message, value: bytes, kind: str
    ) -> tuple[_QueueEntry, int]:
        """Join a queue. Return the entry once it is first, with a revision at which it was."""
        async with self._callers.authenticate(call) as caller:
            lease = request.lease or (await caller.kv.grant(DEFAULT_TTL_S))[1]
            # Shielded, because only the response tells what a cancelled call must remove.
            with trio.CancelScope(shield=True):
                entry = await _enqueue(caller.kv, request.name, lease, value)
            try:
                revision = await self._queues.wait(
                    caller.kv, entry.name, entry.key, entry.create_revision
                )
            except GeneratorExit:
                raise
            except BaseException:
                await self._dequeue(call, caller.kv, entry)
                raise
        if revision is None:
            raise RpcError(StatusCode.UNKNOWN, f"{kind}: session is expired")
        return entry, max(revision, entry.mod_revision)

    async def _dequeue(self, call: Call, kv: KvClient, entry: _QueueEntry) -> None:
        """Remove an abandoned key. It would block the queue for as long as its lease is renewed."""
        with trio.move_on_after(CLEANUP_TIMEOUT_S, shield=True):
            try:
                await kv.txn(entry.cleanup_txn())
            except (PaxosError, CommandFailed) as error:
                logger().debug("a cancelled lock request is removed later", why=str(error))
            else:
                return
        self._nursery.start_soon(self._retry_dequeue, call, entry)

    async def _retry_dequeue(self, call: Call, entry: _QueueEntry) -> None:
        try:
            async with self._callers.authenticate(call) as caller:
                while True:
                    try:
                        await caller.kv.txn(entry.cleanup_txn())
                    except ConnectionDenied:
                        raise
                    except RequestRefused, OutcomeUnknown:
                        await trio.sleep(RETRY_DELAY_S)
                    else:
                        return
        except (PaxosError, CommandFailed, RpcError) as error:
            logger().warning(
                "a cancelled lock request stays in its queue until its lease ends",
                code="lock_cancel_failed",
                key=entry.key,
                why=str(error),
            )


async def _enqueue(kv: KvClient, name: bytes, lease: int, value: bytes) -> _QueueEntry:
    """Write the key of ``lease``. A key that already exists keeps its place in the queue."""
    key = b"%s/%x" % (name, lease)
    try:
        result = await kv.put(Put(key, value, lease=lease, prev_kv=True))
    except LeaseNotFound:
        raise RpcError(StatusCode.UNKNOWN, LEASE_NOT_FOUND) from None
    create_revision = result.revision if result.prev_kv is None else result.prev_kv.create_revision
    return _QueueEntry(name, key, lease, create_revision, result.revision)


def _oldest_key_query(name: bytes) -> Range:
    return Range(
        *key_range(name), limit=1, sort_order=SortOrder.ASCEND, sort_target=SortTarget.CREATE
    )


def _require_leader_key(request: Message) -> Message:
    if not request.HasField("leader"):
        raise RpcError(StatusCode.UNKNOWN, '"leader" field must be provided')
    return request.leader


def _compare_leader_revision(leader: Message) -> Compare:
    return Compare(leader.key, b"", _CREATE_REVISION, _EQUAL, leader.rev)
