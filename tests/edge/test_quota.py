"""An edge whose cluster has a full quota."""

from __future__ import annotations

import trio
from structlog.testing import capture_logs
from trio.testing import trio_test

from paxos.edge import follower
from statemachines.common.quota import quota_command
from tests.edge.loopback import Cluster, edge_client, wait_for_value
from tests.waiting import HANG_GUARD_S, until


@trio_test
async def test_write_over_cluster_quota_stays_pending_while_replication_continues(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(follower, "QUOTA_RETRY_S", 0.05)
    async with Cluster(tmp_path / "cluster").up() as client:
        await client.config.put("site-7/fps", 25)
        await client.config.put("filler", "x" * 100_000)
        await client.execute("config", quota_command(100_000, None))
        with capture_logs() as logs, trio.fail_after(HANG_GUARD_S):
            async with edge_client(client.urls[0], tmp_path / "edge") as edge:
                await edge.config.put("site-7/door", "open")
                await until(lambda: any(each["event"] == "upload postponed" for each in logs))
                await client.config.put("site-7/fps", 30)
                await wait_for_value(edge, "site-7/fps", 30)
                assert (await client.config.get("site-7/door")).value is None
                await client.config.delete("filler")
                there = await wait_for_value(client, "site-7/door", "open")
        assert not [each.key for each in there if "/conflicts/" in each.key]
        assert not [each for each in logs if "not reached" in each["event"]]
