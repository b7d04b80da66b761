"""A lock whose client has a backlog of large writes."""

from __future__ import annotations

import trio
from trio.testing import trio_test

from paxos import service
from statemachines.edge_config import EdgeConfig
from statemachines.edge_config.client import EdgeConfigClient, put_command

BACKLOG = [put_command("big", bytes(10**6))] * 40


@trio_test
async def test_lock_is_taken_renewed_and_released_ahead_of_queued_writes():
    file = service.memory_cluster(1)
    async with (
        service.run_from_file(file, 1, service.StartOptions(machines={"config": EdgeConfig()})),
        service.open_client(file, timeout=60) as client,
        trio.open_nursery() as nursery,
    ):
        store = EdgeConfigClient(client)
        nursery.start_soon(client.submit_many, "config", BACKLOG)
        await anext(store.watch("big", after=0))
        async with client.lock("job") as lock:
            await store.renew(lock.lease)
        assert (await store.stats()).revision < len(BACKLOG)
