"""A program that prints the bytecodes per typed write as JSON, by writes in flight and by module.

It embeds three nodes under asyncio, with their real threads, sockets and files, and writes at the
leader. It runs in an empty directory, with this tree or with the latest release. Its argument is a
value of ``paxos policy --confirm``.
"""

# ruff: noqa: E402 - the scheduler must replace the clocks before anything imports them

from tests.upgrade.lockstep import Lockstep

SCHEDULER = Lockstep()
SCHEDULER.install()

import asyncio
import faulthandler
import gc
import json
import os
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

import paxos
from paxos import cluster, typed
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

LOADS = {1: (100, 0.3), 64: (6, 0.1)}
"""By number of writers: the orders that each places and ships, and the virtual seconds to count.

The time lets the followers finish. It is a multiple of the heartbeat interval, so that the count
does not depend on when the writes begin.
"""

SETTLE_S = 3
"""When the loads begin, in virtual seconds after the start.

By then, the first writes' subscriptions to votes have expired. A fixed time also puts the same
periodic work into each count, however long those writes took.
"""

HANG_GUARD_S = 300


@dataclass
class Order:
    item: str
    count: int


@dataclass
class Shop(typed.State):
    orders: dict[str, Order] = field(default_factory=dict)
    shipped: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Place(typed.Command[Shop, None]):
    order: str
    item: str
    count: int

    def apply(self, shop, at):
        shop.orders[self.order] = Order(self.item, self.count)


@dataclass(frozen=True)
class Ship(typed.Command[Shop, int]):
    order: str

    def apply(self, shop, at):
        order = shop.orders.pop(self.order)
        shop.shipped[order.item] = shop.shipped.get(order.item, 0) + order.count
        return order.count


def machine():
    return typed.Machine(Shop, Place, Ship)


def bootstrap():
    """Use Unix sockets, because a busy kernel may deliver TCP data after ``send`` has returned."""
    made = cluster.bootstrap_cluster("cluster", replicas=3, machines={"shop": "__main__:machine"})
    nodes = (replace(each, url=f"unix://{Path.cwd()}/{each.id}.sock") for each in made.nodes)
    made.path.write_text(cluster.dump(replace(made, nodes=tuple(nodes))))
    return made.path


async def write(shop, writers, orders):
    async def place_and_ship(order):
        for _ in range(orders):
            await shop.submit(Place(order, "lamp", 2))
            assert await shop.submit(Ship(order)) == 2

    await asyncio.gather(*(place_and_ship(f"order {number}") for number in range(writers)))


async def measure(shop, writers, orders, seconds):
    await write(shop, writers, 2)  # fills the caches
    await asyncio.sleep(seconds)
    SCHEDULER.start_counting()
    await asyncio.gather(write(shop, writers, orders), asyncio.sleep(seconds))
    counts = SCHEDULER.stop_counting()
    return {module: count / (2 * writers * orders) for module, count in counts.items()}


async def main(is_always):
    path = bootstrap()
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(paxos.open_node(path, n)) for n in (1, 2, 3)]
        settled = asyncio.create_task(asyncio.sleep(SETTLE_S))
        await write(typed.Client(nodes[0].client, "shop"), 1, 1)
        change = {"add" if is_always else "remove": [ALWAYS_CONFIRM]}
        await nodes[0].client.submit(POLICY_MACHINE, policy_command(**change))
        await settled
        statuses = (await nodes[0].client.status()).values()
        assert {bool(each["confirmation"]["reason"]) for each in statuses} == {is_always}
        (leader,) = (each["node"] for each in statuses if each["role"] == "leader")
        shop = typed.Client(nodes[leader - 1].client, "shop")
        costs = {writers: await measure(shop, writers, *load) for writers, load in LOADS.items()}
        print(json.dumps({"source": paxos.__file__, "costs": costs}), flush=True)
        os._exit(0)  # a shutdown may wait in ways that the scheduler does not support


if __name__ == "__main__":
    # A thread that waits in a way that the scheduler does not know stops all others.
    faulthandler.dump_traceback_later(HANG_GUARD_S, exit=True)
    gc.disable()
    asyncio.run(main(sys.argv[1] == "always"))
