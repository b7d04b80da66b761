"""A typed state machine through a rolling upgrade, a new feature level and two new versions."""

from __future__ import annotations

import json

import pytest
import trio

from paxos import typed
from paxos.testing.replay import check_replay
from tests.golden import inventory, release
from tests.upgrade import inventory_v2
from tests.upgrade.rolling import NODES, PAUSE_S, WAIT_S, bootstrap_with_old_release, pause, running

pytestmark = pytest.mark.slow

FIRST, SECOND = f"{inventory.__name__}:stock_machine", f"{inventory_v2.__name__}:machine"
THIRD = f"{inventory_v2.__name__}:adopted"


class Deliveries:
    """One writer, whose results show whether any delivery was lost or repeated."""

    def __init__(self, client):
        self.stock = typed.Client(client, "stock")
        self.count = 0
        self.is_wanted = True
        self.ended = trio.Event()

    async def run(self):
        while self.is_wanted:
            assert await self.stock.submit(inventory.Deliver("bolt", 1)) == self.count + 1
            self.count += 1
            await pause(PAUSE_S)
        self.ended.set()


@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_library_and_typed_state_machine_upgrades_lose_no_writes(tmp_path, unpacked, recorded):
    rolling = bootstrap_with_old_release(
        tmp_path,
        unpacked(recorded),
        "sqlite",
        feature=recorded.feature,
        entries=500,
        machines=[f"stock={FIRST}"],
    )

    async def step(deliveries):
        wanted = deliveries.count + 5
        with trio.fail_after(WAIT_S):
            while deliveries.count < wanted:
                await rolling.step(10)

    async def wait_version(version):
        def holds(seen):
            machines = [each["machines"]["stock"] for each in seen.values()]
            return [m["version"] for m in machines if m["activated_at"]] == [version] * len(NODES)

        await rolling.wait_statuses(holds, f"version {version} is active on all nodes")

    async def upgrade_the_library(deliveries):
        await rolling.upgrade(3)
        await rolling.make_leader_new()
        await step(deliveries)
        await rolling.go_back(3)
        for node in NODES:
            await step(deliveries)
            await rolling.upgrade(node)
        await rolling.leader()
        await trio.run_process(release.command("upgrade", "--config", str(rolling.config)))
        await rolling.wait_raised()

    async def upgrade_the_machine(deliveries, old, new, version):
        rolling.config.write_text(rolling.config.read_text().replace(old, new))
        for node in NODES:
            await step(deliveries)
            await wait_version(version - 1)
            await rolling.upgrade(node)
        await wait_version(version)

    async def run():
        async with running(rolling, NODES), trio.open_nursery() as nursery:
            await rolling.leader()
            deliveries = Deliveries(rolling.client)
            nursery.start_soon(deliveries.run)
            await step(deliveries)
            await upgrade_the_library(deliveries)
            await upgrade_the_machine(deliveries, FIRST, SECOND, 2)
            await upgrade_the_machine(deliveries, SECOND, THIRD, 3)
            with pytest.raises(typed.StateError, match="counts"):
                await deliveries.stock.submit(inventory_v2.Miscount())
            await step(deliveries)
            deliveries.is_wanted = False
            await deliveries.ended.wait()
            report = json.loads(await deliveries.stock.read(inventory.Report()))
            assert report == [[["bolt", deliveries.count]], deliveries.count]
            await rolling.end_load()
            # A snapshot may fall on one of these, but not on both, so the logs keep a command.
            await deliveries.stock.submit(inventory.Deliver("bolt", 1))
            await deliveries.stock.submit(inventory.Deliver("bolt", 1))
            await rolling.end_load()
            for node in NODES:
                assert await rolling.processes.stop(node) == 0

    trio.run(run)
    for node in NODES:
        directory = rolling.config.parent / f"node-{node}"
        assert check_replay(directory, {"stock": inventory_v2.adopted}).commands > 0
