"""The order in which the gateway passes its connections' writes to the cluster."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from paxos.gateway.fair_queue import WINDOW_BYTES, FairQueue
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Connection, RpcError
from tests.gateway.virtual_time import with_virtual_time

LARGE, SMALL = messages.PutRequest(value=bytes(WINDOW_BYTES)), messages.PutRequest()


@with_virtual_time
async def test_backlog_of_one_connection_delays_neither_small_writes_nor_other_connections():
    queue, order = FairQueue(timeout_s=2), []
    busy, other = Call(Connection()), Call(Connection())

    async def write(name):
        order.append(name)
        await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        for name, call, request in [
            *[("b", busy, LARGE)] * 6,
            ("o", other, LARGE),
            ("s", busy, SMALL),
        ]:
            nursery.start_soon(queue.run, call, request, partial(write, name))
            await wait_all_tasks_blocked()
    assert "".join(order) in ("bsbobbbb", "bbsobbbb")  # the small write shares its turn


@with_virtual_time
async def test_stalled_queue_refuses_writes_and_recovers():
    queue, call = FairQueue(timeout_s=2), Call(Connection())
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(queue.run, call, LARGE, trio.sleep_forever)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run, call, LARGE, partial(trio.sleep, 5))
        await wait_all_tasks_blocked()
        with pytest.raises(RpcError, match="too many requests"):
            await queue.run(call, LARGE, trio.sleep_forever)
    await queue.run(call, LARGE, trio.lowlevel.checkpoint)
