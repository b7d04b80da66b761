"""An edge whose cluster changes the limits of its configuration store."""

from __future__ import annotations

from trio.testing import trio_test

from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from tests.edge.loopback import Cluster, edge_client, wait_for_value

LONG = "x" * 500


@trio_test
async def test_edge_keeps_its_data_and_follows_after_the_cluster_lowers_its_limits(tmp_path):
    cluster = Cluster(tmp_path / "cluster")
    async with cluster.up() as client:
        await client.config.put("site-7/long", LONG)
        async with edge_client(cluster.url, tmp_path / "edge") as edge:
            await wait_for_value(edge, "site-7/long", LONG)
    lowered = EdgeConfig(EdgeConfigLimits(value_bytes_max=400, keep_revisions=2))
    async with cluster.up(machines={"config": lowered}) as client:
        for fps in range(5):
            await client.config.put("site-7/fps", fps)
        for directory in ("edge", "new edge"):
            async with edge_client(cluster.url, tmp_path / directory) as edge:
                await wait_for_value(edge, "site-7/fps", 4)
                assert (await edge.config.get("site-7/long")).value == LONG
                await edge.config.put("site-7/door", directory)
                await wait_for_value(client, "site-7/door", directory)
