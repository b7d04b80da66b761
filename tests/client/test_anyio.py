"""Nodes and clients under anyio, with each of its backends."""

import anyio
import pytest

import paxos


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_task_groups_and_cancel_scopes_work_with_nodes_clients_and_locks(paxos_node, backend):
    async def increment(client):
        async with client.lock("count"):
            await client.config.put("count", ((await client.config.get("count")).value or 0) + 1)

    async def main():
        async with paxos.open_node(builtins=True) as node, paxos.open_client() as client:
            with anyio.CancelScope() as scope:
                async with client.lock("count"):
                    scope.cancel()
                    await anext(client.config.watch("silent"))
            assert scope.cancelled_caught
            async with node.client.lock("count", wait=5):  # sooner than its lease would end
                pass
            async with anyio.create_task_group() as group:
                for each in (client, node.client) * 2:
                    group.start_soon(increment, each)
            assert (await client.config.get("count")).value == 4

    async def cancel_node():
        with anyio.CancelScope() as scope:
            async with paxos.open_node(builtins=True) as node:
                assert (await node.client.config.get("count")).value == 4
                scope.cancel()
                await anyio.sleep_forever()
        async with paxos.open_node(builtins=True) as reopened:  # the directory is free at once
            assert (await reopened.client.config.get("count")).value == 4

    anyio.run(main, backend=backend)
    anyio.run(cancel_node, backend=backend)
