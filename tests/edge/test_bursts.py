"""Watches at an edge while other keys in its scope change faster than the history lasts."""

from __future__ import annotations

import pytest
import trio
from trio.testing import trio_test

from statemachines.edge_config.client import EdgeConfigClient, RevisionCompacted
from tests.edge.loopback import Cluster, edge_client, wait_for_value


@pytest.mark.slow
@trio_test
async def test_resynchronization_ends_only_the_watches_of_changed_keys(tmp_path):
    cluster = Cluster(tmp_path / "cluster")
    async with cluster.up() as client:
        await EdgeConfigClient(client).retain(5)
        for key in ("idle", "changed", "deleted"):
            after = (await client.config.put(f"site-7/{key}", 0)).revision
        async with edge_client(cluster.url, tmp_path / "edge") as edge:
            await wait_for_value(edge, "site-7/deleted", 0)
        await client.config.put("site-7/transient", 0)
        for key in ("transient", "deleted"):
            await client.config.delete(f"site-7/{key}")
        for value in range(100):
            await client.config.put("site-7/changed", value)
        async with edge_client(cluster.url, tmp_path / "edge") as edge:
            await wait_for_value(edge, "site-7/changed", 99)
            await client.config.put("site-7/idle", 1)
            with trio.fail_after(30):
                assert (await anext(edge.config.watch("site-7/idle", after=after))).value == 1
                for key in ("changed", "deleted", "transient"):
                    with pytest.raises(RevisionCompacted):
                        await anext(edge.config.watch(f"site-7/{key}", after=after))


@trio_test
async def test_edge_replicates_a_write_burst_that_exceeds_its_rate_limit(tmp_path):
    cluster = Cluster(tmp_path / "cluster")
    async with (
        cluster.up() as client,
        edge_client(cluster.url, tmp_path / "edge", rate=1000) as edge,
    ):
        after = (await client.config.put("site-7/big", b"")).revision
        await wait_for_value(edge, "site-7/big", b"")
        written = [(await client.config.put("site-7/big", bytes(10**5))).revision for _ in range(5)]
        changes = edge.config.watch("site-7/", after=after)
        with trio.fail_after(30):
            assert [(await anext(changes)).revision for _ in written] == written
