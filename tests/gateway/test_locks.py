"""The Lock and Election services: handover, cancellation, lease expiry and outages."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from paxos.errors import RequestRefused
from paxos.gateway import lock_queue, locks
from paxos.gateway.wire.rpc import RpcError, StatusCode
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import KeyCompacted
from tests.gateway.gateways import Cluster, gateway_of, running
from tests.waiting import until


async def grant(gateway, count):
    for lease in range(1, count + 1):
        await gateway.call("LeaseGrant", ID=lease, TTL=600)


async def version(gateway, lease):
    found = await gateway.call("Range", key=b"l/%x" % lease)
    return found.kvs[0].version if found.kvs else 0


async def removed(gateway, lease):
    async def is_removed():
        return not await version(gateway, lease)

    await until(is_removed)


@asynccontextmanager
async def waiting(gateway, lease, method="Lock", **fields):
    """Start a request, and enter once it has written its key. Leaving cancels the request."""
    before = await version(gateway, lease)

    async def is_written():
        return await version(gateway, lease) != before

    async with gateway.stream(method) as stream:
        await stream.send(name=b"l", lease=lease, **fields)
        await stream.finish()
        await until(is_written)
        yield stream


def withdrawals(monkeypatch):
    """Return a channel that receives the result of each transaction of the gateway."""
    txn, (send, receive) = KvClient.txn, trio.open_memory_channel(100)

    async def reported(self, request):
        result = await txn(self, request)
        send.send_nowait(result)
        return result

    monkeypatch.setattr(KvClient, "txn", reported)
    return receive


async def test_lock_skips_waiters_that_were_canceled_or_lost_their_lease():
    async with running() as gateway:
        await grant(gateway, 4)
        held = await gateway.call("Lock", name=b"l", lease=1)
        async with AsyncExitStack() as others:
            async with waiting(gateway, 2):
                expired = await others.enter_async_context(waiting(gateway, 3))
                last = await others.enter_async_context(waiting(gateway, 4))
            await removed(gateway, 2)
            await gateway.call("LeaseRevoke", ID=3)
            with pytest.raises(RpcError, match=r"^mutex: session is expired$"):
                await expired.receive()

            unlocked = await gateway.call("Unlock", key=held.key)
            acquired = await last.receive()
            assert (acquired.key, acquired.header.revision) == (b"l/4", unlocked.header.revision)


async def test_waiter_deleted_together_with_the_holder_does_not_get_the_lock():
    async with running() as gateway:
        await grant(gateway, 2)
        await gateway.call("Lock", name=b"l", lease=1)
        async with waiting(gateway, 2) as second:
            await gateway.call("DeleteRange", key=b"l/", range_end=b"l0")
            with pytest.raises(RpcError, match="session is expired"):
                await second.receive()


async def test_request_that_is_canceled_while_its_key_is_written_leaves_no_key(monkeypatch):
    put, written, resume = KvClient.put, trio.Event(), trio.Event()

    async def slow_response(self, request):
        result = await put(self, request)
        written.set()
        await resume.wait()
        return result

    async with running() as gateway:
        await grant(gateway, 2)
        await gateway.call("Lock", name=b"l", lease=1)
        monkeypatch.setattr(KvClient, "put", slow_response)
        async with waiting(gateway, 2):
            await written.wait()
        await gateway.call("Status")  # a round trip, in which the gateway sees the disconnect
        resume.set()
        await removed(gateway, 2)


async def test_canceling_a_request_does_not_release_the_lock_that_its_retry_got(monkeypatch):
    cluster, done = Cluster(), withdrawals(monkeypatch)
    changes = KvClient.changes
    async with cluster.up(), gateway_of(cluster.file) as one, gateway_of(cluster.file) as other:
        await grant(one, 2)
        held = await one.call("Lock", name=b"l", lease=1)
        stalled = trio.Event()

        async def never(*_, **__):
            stalled.set()
            await trio.sleep_forever()

        monkeypatch.setattr(KvClient, "changes", never)
        async with waiting(one, 2):
            await stalled.wait()
            monkeypatch.setattr(KvClient, "changes", changes)
            await other.call("Unlock", key=held.key)
            await other.call("Lock", name=b"l", lease=2)
        await done.receive()
        assert await version(one, 2)


async def test_canceled_duplicate_request_deletes_its_key_unless_it_holds_the_lock(monkeypatch):
    done = withdrawals(monkeypatch)
    async with running() as gateway:
        await grant(gateway, 2)
        await gateway.call("Lock", name=b"l", lease=1)
        await gateway.call("Put", key=b"l/2", lease=2)  # left by a gateway that crashed

        async def never(*_):
            await trio.sleep_forever()

        monkeypatch.setattr(locks.LockQueueRegistry, "wait", never)
        for lease in (2, 1):
            async with waiting(gateway, lease):
                pass
            await done.receive()
        assert (await version(gateway, 1), await version(gateway, 2)) == (2, 0)


@pytest.mark.slow
async def test_lock_handover_traffic_is_linear_in_the_number_of_waiters(monkeypatch):
    count, transferred = 20, []
    read, changes = KvClient.range, KvClient.changes

    async def counted_read(self, request, **options):
        result = await read(self, request, **options)
        transferred.extend(result.kvs if request.end else ())
        return result

    async def counted_changes(*arguments, **options):
        result = await changes(*arguments, **options)
        transferred.extend(result.events)
        return result

    monkeypatch.setattr(KvClient, "range", counted_read)
    monkeypatch.setattr(KvClient, "changes", counted_changes)
    async with running() as gateway, AsyncExitStack() as stack:
        await grant(gateway, count)
        leases = range(1, count + 1)
        streams = [await stack.enter_async_context(waiting(gateway, each)) for each in leases]
        revision = 0
        for stream in streams:
            acquired = await stream.receive()
            assert acquired.header.revision >= revision
            revision = (await gateway.call("Unlock", key=acquired.key)).header.revision
    assert count <= len(transferred) <= 2 * count + 1


async def test_waiter_reloads_its_queue_after_a_compaction(monkeypatch):
    behind = trio.Event()

    async def compacted(*_, **__):
        await behind.wait()
        raise KeyCompacted

    monkeypatch.setattr(KvClient, "changes", compacted)
    async with running() as gateway:
        await grant(gateway, 2)
        held = await gateway.call("Lock", name=b"l", lease=1)
        async with waiting(gateway, 2) as second:
            await gateway.call("Unlock", key=held.key)
            behind.set()
            assert (await second.receive()).key == b"l/2"


@pytest.mark.slow
async def test_request_that_is_canceled_during_an_outage_does_not_block_the_queue(monkeypatch):
    cluster, later = Cluster(), trio.Event()
    withdraw_later = locks._LockService._retry_dequeue

    async def noted(*arguments):
        later.set()
        await withdraw_later(*arguments)

    monkeypatch.setattr(locks._LockService, "_retry_dequeue", noted)
    async with gateway_of(cluster.file) as gateway, AsyncExitStack() as stack:
        async with AsyncExitStack() as cancelled, cluster.up():
            await grant(gateway, 3)
            held = await gateway.call("Lock", name=b"l", lease=1)
            await cancelled.enter_async_context(waiting(gateway, 2))
            third = await stack.enter_async_context(waiting(gateway, 3))
            await gateway.call("Put", key=b"x")  # answered after the writes of the waiters
        await later.wait()
        async with cluster.up():
            await gateway.call("Unlock", key=held.key)
            assert (await third.receive()).key == b"l/3"


async def test_lock_without_a_lease_gets_one_and_an_unknown_lease_is_rejected():
    async with running() as gateway:
        held = await gateway.call("Lock", name=b"l")
        lease = (await gateway.call("Range", key=held.key)).kvs[0].lease
        assert (await gateway.call("LeaseTimeToLive", ID=lease)).grantedTTL == 60
        assert await gateway.error("Lock", name=b"l", lease=-5) == (
            StatusCode.UNKNOWN,
            "etcdserver: requested lease not found",
        )


async def test_election_observer_sees_leaders_and_proclaimed_values_but_no_candidates():
    async with running() as gateway, gateway.stream("Observe") as observer:
        await grant(gateway, 2)
        await observer.send(name=b"l")
        await observer.finish()
        assert await gateway.error("Leader", name=b"l") == (2, "election: no leader")

        first = (await gateway.call("Campaign", name=b"l", lease=1, value=b"a")).leader
        assert (await observer.receive()).kv.value == b"a"
        async with waiting(gateway, 2, "Campaign", value=b"c") as candidate:
            await gateway.call("Proclaim", leader=first, value=b"b")
            assert (await gateway.call("Leader", name=b"l")).kv.value == b"b"
            await gateway.call("Resign", leader=first)
            assert (await candidate.receive()).leader.lease == 2
        assert [(await observer.receive()).kv.value for _ in range(2)] == [b"b", b"c"]
        assert await gateway.error("Proclaim", leader=first) == (2, "election: not leader")
        assert await gateway.error("Resign") == (2, '"leader" field must be provided')


async def test_election_observers_share_one_queue_and_the_queue_limit_is_enforced(monkeypatch):
    monkeypatch.setattr(lock_queue, "QUEUES_MAX", 1)
    async with running() as gateway, AsyncExitStack() as stack:
        await grant(gateway, 1)
        leader = (await gateway.call("Campaign", name=b"e", lease=1, value=b"0")).leader
        observers = [await stack.enter_async_context(gateway.stream("Observe")) for _ in range(3)]
        for each in observers:
            await each.send(name=b"e")
            await each.finish()
            assert (await each.receive()).kv.value == b"0"
        for value in (b"1", b"2"):
            await gateway.call("Proclaim", leader=leader, value=value)
        for each in observers:
            assert [(await each.receive()).kv.value for _ in range(2)] == [b"1", b"2"]
        code, text = await gateway.error("Lock", name=b"l", lease=1)
        assert (code, "use another gateway" in text) == (StatusCode.RESOURCE_EXHAUSTED, True)
        assert not await version(gateway, 1)


async def test_lock_is_handed_over_while_the_replica_refuses_watches(monkeypatch):
    changes, refused = KvClient.changes, trio.Event()

    async def without_watches(*arguments, wait):
        if wait:
            refused.set()
            raise RequestRefused("too many watches of this client wait")
        return await changes(*arguments, wait=False)

    async with running() as gateway:
        await grant(gateway, 2)
        held = await gateway.call("Lock", name=b"l", lease=1)
        monkeypatch.setattr(KvClient, "changes", without_watches)
        async with waiting(gateway, 2) as second:
            await refused.wait()
            await gateway.call("Unlock", key=held.key)
            assert (await second.receive()).key == b"l/2"
