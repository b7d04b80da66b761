"""The gateway while its cluster is restored to an earlier time."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from paxos.gateway.wire.rpc import RpcError, StatusCode
from tests.edge.shop import Cloud
from tests.gateway.gateways import gateway_of
from tests.waiting import until


@pytest.mark.slow
async def test_gateway_ends_its_watches_and_serves_the_restored_cluster(tmp_path):
    cloud, archive = Cloud(tmp_path), str(tmp_path / "archive")

    async def watch(**fields):
        stream = await stack.enter_async_context(gateway.stream("Watch"))
        await stream.send(create_request={"key": b"key", **fields})
        assert (await stream.receive()).created
        return stream

    async with cloud.up(archive=archive) as node:
        point = (await node.client.config.put("key", 1)).slot
    async with gateway_of([cloud.url]) as gateway, AsyncExitStack() as stack:
        async with cloud.up(archive=archive) as node:
            stream = await watch()
            (kept,) = (await gateway.call("Range", key=b"key")).kvs
            await gateway.call("Put", key=b"key", value=b"lost")
            (lost,) = (await stream.receive()).events
            await until(lambda: (node.status()["archive"] or {}).get("lag_s") == 0)
        async with cloud.up(data="second", archive=archive, restore=str(point)):
            with pytest.raises(RpcError) as ended:
                await stream.receive()
            assert ended.value.code == StatusCode.UNAVAILABLE
            # etcd's clients hide that error, and resume after their last event.
            resumed = await (await watch(start_revision=lost.kv.mod_revision + 1)).receive()
            assert resumed.canceled and resumed.compact_revision > lost.kv.mod_revision
            assert (await gateway.call("Range", key=b"key")).kvs[0].value == kept.value
            stream = await watch()
            await gateway.call("Put", key=b"key", value=b"new")
            assert (await stream.receive()).events[0].kv.value == b"new"
