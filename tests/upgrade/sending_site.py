"""A program for release 0.9.0 or later: a cluster and a site, whose commands draw IDs.

It takes a directory, the cluster's URL and some steps, and prints a line of JSON for each step.
"""

import json
import sys
from dataclasses import dataclass, field
from pathlib import Path

import trio

import paxos
from paxos import typed
from paxos.tasks import current_task, task

TIMEOUT_S = 120


@task
async def charge(number: int) -> None:
    await CHARGES.send((number, current_task().id))


CHARGES, CHARGED = trio.open_memory_channel(100)


@dataclass
class Shop(typed.State):
    ids: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Sell(typed.Command[Shop, str]):
    def apply(self, shop, at):
        shop.ids.append(f"{at.uuid()} {at.random.random()}")
        charge.enqueue(len(shop.ids))
        return shop.ids[-1]


@dataclass(frozen=True)
class Ids(typed.Query[Shop, list[str]]):
    def answer(self, shop):
        return shop.ids


def machine():
    return typed.Machine(Shop, Sell, Ids)


def open_cluster(directory, url):
    return paxos.open_node(
        data=directory / "cloud", url=url, peers=[url], machines={"shop": machine}, builtins=True
    )


def open_site(directory, url):
    return paxos.open_edge([url], directory / "site", scope=["s/"], listen="tcp://127.0.0.1:0")


async def sell(directory, url):
    """Sell once, and return the IDs of all sales."""
    async with open_cluster(directory, url) as node, open_site(directory, url) as edge:
        receipt = await typed.Client(edge.client, "shop").send(Sell())
        await receipt.result(timeout=TIMEOUT_S)
        return await typed.Client(node.client, "shop").read(Ids())


async def sell_offline(directory, url):
    """Leave one command in a snapshot and one in the log, and return the last number."""
    async with open_site(directory, url) as edge:
        await typed.Client(edge.client, "shop").send(Sell())
        await edge.client.take_snapshot(edge.url)
        return (await typed.Client(edge.client, "shop").send(Sell())).number


async def work(_directory, url):
    """Run the task of every sale at a running cluster, and return their IDs."""
    async with paxos.open_client([url]) as client, client.tasks.worker(charge):
        sales = await typed.Client(client, "shop").read(Ids())
        return [task_id for _, task_id in sorted([await CHARGED.receive() for _ in sales])]


async def serve_and_work(directory, url):
    async with open_cluster(directory, url):
        return await work(directory, url)


async def upgrade(directory, url):
    async with open_cluster(directory, url):
        command = [sys.executable, "-m", "paxos.cli", "upgrade", "--endpoints", url]
        await trio.run_process(command, capture_stdout=True)


async def serve_until_input_ends(directory, url):
    async with open_cluster(directory, url):
        await trio.to_thread.run_sync(sys.stdin.read)


if __name__ == "__main__":
    for step in sys.argv[3:]:
        print(json.dumps(trio.run(globals()[step], Path(sys.argv[1]), sys.argv[2])))
