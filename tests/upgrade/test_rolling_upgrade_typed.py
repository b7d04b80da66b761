"""A typed state machine through a rolling upgrade, a new feature level and two new versions."""

from __future__ import annotations

import json

import pytest
import trio

from paxos import typed
from paxos.testing.replay import check_replay
from tests.golden import inventory, quirks, release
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


@pytest.mark.parametrize(
    ("recorded", "storage"),
    [(release.V0_3, "sqlite"), (release.V0_4, "segments"), (release.V0_6, "segments")],
    ids=["3", "4", "6"],
)
def test_library_and_typed_state_machine_upgrades_lose_no_writes(
    tmp_path, unpacked, recorded, storage
):
    rolling = bootstrap_with_old_release(
        tmp_path,
        unpacked(recorded),
        storage,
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
        await rolling.go_back(3)  # to a release that does not know the results record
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


def test_upgrade_from_proxies_to_objects_switches_at_one_slot_and_loses_no_writes(
    tmp_path, unpacked
):
    machines = [f"shop={quirks.__name__}:machine"]
    rolling = bootstrap_with_old_release(
        tmp_path, unpacked(release.V0_7), "segments", feature=8, entries=500, machines=machines
    )
    numbers = []  # of the acknowledged invoices

    async def bill(shop):
        """Add two invoices. Proxies give both the same number, and objects count on."""
        *earlier, first, second = await shop.submit(quirks.Bill(("ann", "bob")))
        assert (earlier, first) == (numbers, len(numbers) + 1)
        numbers.extend((first, second))

    async def keep_billing(shop, stopped):
        while not stopped.is_set():
            await bill(shop)
            await pause(PAUSE_S)

    async def step():
        wanted = len(numbers) + 10
        with trio.fail_after(WAIT_S):
            while len(numbers) < wanted:
                await rolling.step(10)

    async def run():
        async with running(rolling, NODES):
            await rolling.leader()
            shop, stopped = typed.Client(rolling.client, "shop"), trio.Event()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_billing, shop, stopped)
                await step()
                await rolling.upgrade(3)
                await rolling.make_leader_new()
                await step()
                await rolling.go_back(3)
                for node in NODES:
                    await step()
                    await rolling.upgrade(node)
                await step()
                assert numbers[::2] == numbers[1::2]
                await trio.run_process(release.command("upgrade", "--config", str(rolling.config)))
                await rolling.wait_raised()
                for node in NODES:
                    await step()
                    await rolling.upgrade(node)
                stopped.set()
            await bill(shop)
            await rolling.end_load()
            for node in NODES:
                assert await rolling.processes.stop(node) == 0

    trio.run(run)
    steps = [second - first for first, second in zip(numbers[::2], numbers[1::2], strict=True)]
    assert (steps[0], steps[-1], steps) == (0, 1, sorted(steps))
    for node in NODES:
        check_replay(rolling.config.parent / f"node-{node}", {"shop": quirks.machine})
