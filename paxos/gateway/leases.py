"""The Lease service."""

from __future__ import annotations

from collections.abc import AsyncIterator

import trio

from paxos.gateway.callers import CallerRegistry
from paxos.gateway.kv import HeaderFactory
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message, SendResponse

KEEP_ALIVES_MAX = 256
"""The most keep-alives of one stream that are in flight. Further ones wait under flow control.

A client renews all its leases on one stream. One consensus round per lease would let them expire.
"""


def handlers(callers: CallerRegistry, header: HeaderFactory) -> Handlers:
    """Return the handlers of the Lease service."""

    async def grant(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            revision, lease, ttl_s = await caller.kv.grant(request.TTL, request.ID)
        return messages.LeaseGrantResponse(header=header(revision), ID=lease, TTL=ttl_s)

    async def revoke(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            revision = await caller.kv.revoke(request.ID)
        return messages.LeaseRevokeResponse(header=header(revision))

    async def keep_alive(call: Call, requests: AsyncIterator[Message], send: SendResponse) -> None:
        capacity = trio.Semaphore(KEEP_ALIVES_MAX)

        async def renew(lease: int, previous_sent: trio.Event, sent: trio.Event) -> None:
            revision, ttl_s = await caller.kv.keep_alive(lease)
            await previous_sent.wait()  # responses keep the order of the requests
            await send(
                messages.LeaseKeepAliveResponse(header=header(revision), ID=lease, TTL=ttl_s)
            )
            sent.set()
            capacity.release()

        async with callers.authenticate(call) as caller, trio.open_nursery() as nursery:
            sent = trio.Event()
            sent.set()
            async for request in requests:
                await capacity.acquire()
                previous_sent, sent = sent, trio.Event()
                nursery.start_soon(renew, request.ID, previous_sent, sent)

    async def time_to_live(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            revision, ttl_s, granted_ttl_s, keys = await caller.kv.time_to_live(
                request.ID, keys=request.keys
            )
        return messages.LeaseTimeToLiveResponse(
            header=header(revision), ID=request.ID, TTL=ttl_s, grantedTTL=granted_ttl_s, keys=keys
        )

    async def leases(call: Call, _request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            revision, ids = await caller.kv.leases()
        return messages.LeaseLeasesResponse(
            header=header(revision), leases=[messages.LeaseStatus(ID=each) for each in ids]
        )

    return {
        "/etcdserverpb.Lease/LeaseGrant": grant,
        "/etcdserverpb.Lease/LeaseRevoke": revoke,
        "/etcdserverpb.Lease/LeaseKeepAlive": keep_alive,
        "/etcdserverpb.Lease/LeaseTimeToLive": time_to_live,
        "/etcdserverpb.Lease/LeaseLeases": leases,
    }
