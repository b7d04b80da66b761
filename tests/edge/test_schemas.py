"""An edge validates writes without having the schemas in its scope."""

from __future__ import annotations

import pytest
from trio.testing import trio_test

from paxos.fleet.validating_store import ValueRefused
from tests.edge.loopback import Cluster, edge_client, wait_for_value
from tests.waiting import until

pytestmark = pytest.mark.slow

FPS = {"type": "integer", "maximum": 60}


@trio_test
async def test_edge_obeys_a_schema_that_is_set_later_also_while_offline(tmp_path):
    cloud = Cluster(tmp_path / "cloud")
    async with cloud.up() as client, edge_client(cloud.url, tmp_path / "edge") as edge:
        await edge.config.put("site-7/fps", 90)
        await wait_for_value(client, "site-7/fps", 90)
        await client.schemas.set("*/fps", FPS)
        await until(edge.schemas.list)
        with pytest.raises(ValueRefused, match="maximum of 60"):
            await edge.config.put("site-7/fps", 91)
    async with edge_client(cloud.url, tmp_path / "edge") as edge:
        with pytest.raises(ValueRefused, match="maximum of 60"):
            await edge.config.put("site-7/fps", 91)


@trio_test
async def test_upload_sets_aside_what_a_newer_schema_or_the_scope_forbids(tmp_path):
    cloud, results = Cluster(tmp_path / "cloud"), []
    async with cloud.up(), edge_client(cloud.url, tmp_path / "edge"):
        pass
    async with edge_client(cloud.url, tmp_path / "edge") as edge:
        for key in ("site-7/a/fps", "site-7/fps", ".schemas/x", "site-7/last"):
            await edge.config.put(key, 90)
    async with cloud.up() as client:
        await client.schemas.set("*/fps", FPS)
        async with edge_client(cloud.url, tmp_path / "edge", on_result=results.append):
            await until(lambda: len(results) == 4)
        assert [bool(each.revision) for each in results] == [True, False, False, True]
        assert not await client.config.get("site-7/fps")
        assert not await client.config.get(".schemas/x")
