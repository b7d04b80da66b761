"""A program that prints the bytecodes per typed request as JSON, by load and by module.

It embeds three nodes under asyncio, with their real threads, sockets and files. It runs in an
empty directory, with this tree or with the latest release. Its arguments are a value of
``paxos policy --confirm``, and the machine: ``orders`` for flat writes, or ``catalog``.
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
from benchmarks.web import shop as catalog
from paxos import cluster, typed
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

WRITE_LOADS = {1: (100, 0.3), 64: (6, 0.1)}
"""By number of writers: the orders that each places and ships, and the virtual seconds to count.

The time lets the followers finish. It is a multiple of the heartbeat interval, so that the count
does not depend on when the writes begin.
"""

SERIES_S = 0.1
"""The virtual seconds to count for each of the other loads."""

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


def orders_machine():
    return typed.Machine(Shop, Place, Ship)


@dataclass(frozen=True)
class Scan(typed.Query[catalog.Shop, int]):
    def answer(self, shop):
        return sum(item.likes for item in shop.items.values())


def catalog_machine():
    return typed.Machine(catalog.Shop, catalog.Insert, catalog.Get, catalog.Page, Scan)


def bootstrap(name):
    """Use Unix sockets, because a busy kernel may deliver TCP data after ``send`` has returned."""
    machines = {"shop": f"__main__:{name}_machine"}
    made = cluster.bootstrap_cluster("cluster", replicas=3, machines=machines)
    nodes = (replace(each, url=f"unix://{Path.cwd()}/{each.id}.sock") for each in made.nodes)
    made.path.write_text(cluster.dump(replace(made, nodes=tuple(nodes))))
    return made.path


async def write(shop, writers, orders):
    async def place_and_ship(order):
        for _ in range(orders):
            await shop.submit(Place(order, "lamp", 2))
            assert await shop.submit(Ship(order)) == 2

    await asyncio.gather(*(place_and_ship(f"order {number}") for number in range(writers)))


async def count_bytecodes(load, requests, seconds):
    await asyncio.sleep(seconds)
    SCHEDULER.start_counting()
    await asyncio.gather(load, asyncio.sleep(seconds))
    return {module: total / requests for module, total in SCHEDULER.stop_counting().items()}


async def measure_writes(shop, writers, orders, seconds):
    await write(shop, writers, 2)  # fills the caches
    return await count_bytecodes(write(shop, writers, orders), 2 * writers * orders, seconds)


async def measure_series(send, requests):
    async def send_rest():
        for each in requests[1:]:
            await send(each)

    await send(requests[0])  # fills the caches
    return await count_bytecodes(send_rest(), len(requests) - 1, SERIES_S)


async def measure_catalog(leader, follower):
    items = [replace(catalog.initial_item(number), owner=number % 7) for number in range(440)]
    batches = [catalog.Insert(items[first : first + 100]) for first in range(0, 400, 100)]
    loads = {
        "indexed insert of 100": (leader.submit, batches),
        "indexed insert": (leader.submit, [catalog.Insert([each]) for each in items[400:]]),
        "read": (leader.read, [catalog.Get(1)] * 60),
        "read at a follower": (follower.read, [catalog.Get(1)] * 60),
        "page": (leader.read, [catalog.Page(1, 20)] * 20),
        "scan": (leader.read, [Scan()] * 5),
    }
    return {name: await measure_series(*load) for name, load in loads.items()}


async def main(is_always, name):
    path = bootstrap(name)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(paxos.open_node(path, n)) for n in (1, 2, 3)]
        settled = asyncio.create_task(asyncio.sleep(SETTLE_S))
        shops = [typed.Client(each.client, "shop") for each in nodes]
        await (write(shops[0], 1, 1) if name == "orders" else shops[0].submit(catalog.Insert([])))
        change = {"add" if is_always else "remove": [ALWAYS_CONFIRM]}
        await nodes[0].client.submit(POLICY_MACHINE, policy_command(**change))
        await settled
        statuses = (await nodes[0].client.status()).values()
        assert {bool(each["confirmation"]["reason"]) for each in statuses} == {is_always}
        (leader,) = (each["node"] for each in statuses if each["role"] == "leader")
        if name == "orders":
            costs = {
                f"write, {n} in flight": await measure_writes(shops[leader - 1], n, *load)
                for n, load in WRITE_LOADS.items()
            }
        else:
            costs = await measure_catalog(shops[leader - 1], shops[leader % 3])
        print(json.dumps({"source": paxos.__file__, "costs": costs}), flush=True)
        os._exit(0)  # a shutdown may wait in ways that the scheduler does not support


if __name__ == "__main__":
    # A thread that waits in a way that the scheduler does not know stops all others.
    faulthandler.dump_traceback_later(HANG_GUARD_S, exit=True)
    gc.disable()
    asyncio.run(main(sys.argv[1] == "always", sys.argv[2]))
