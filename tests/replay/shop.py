"""A typed state machine with careless edits, and clusters on disk that run it."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace

import trio

import paxos
from paxos import cluster, typed
from paxos.core.config import FEATURE, FEATURE_MIN
from paxos.testing.processes import free_base_port
from tests.earlier_release import earlier_release

WAIT_S = 60.0


@dataclass
class Shop:
    stock: dict[str, int] = field(default_factory=dict)
    reserved: int = 0


@dataclass
class TransactionalShop(Shop, typed.State):
    pass


STATE = Shop


@dataclass(frozen=True)
class Restock(typed.Command[Shop, int]):
    sku: str
    count: int

    def apply(self, shop, at):
        shop.stock[self.sku] = shop.stock.get(self.sku, 0) + self.count
        return shop.stock[self.sku]


@dataclass(frozen=True)
class Label(typed.Command[Shop, str]):
    length: int

    def apply(self, shop, at):
        return "x" * self.length + "end"


@dataclass(frozen=True)
class Left(typed.Query[Shop, int]):
    sku: str

    def answer(self, shop):
        return shop.stock.get(self.sku, 0)


def reserve(edit):
    @dataclass(frozen=True)
    class Reserve(typed.Command[Shop, int]):
        __qualname__ = "Reserve"
        sku: str
        count: int

        def apply(self, shop, at):
            left = shop.stock.get(self.sku, 0)
            if edit == "crash":
                raise KeyError(self.sku)
            if (left < self.count and edit != "accepts") or edit == "rejects":
                raise paxos.CommandFailed("none left" if edit == "reworded" else "out of stock")
            shop.stock[self.sku] = left - self.count
            shop.reserved += self.count * (2 if edit == "state" else 1)
            return left if edit == "result" else left - self.count

    return Reserve


Reserve = reserve("")

HISTORY = (Restock("a", 5), Reserve("a", 1), Reserve("b", 1), Reserve("a", 2))
"""The third command is rejected."""


def machine(edit="", **versions):
    # A plain state stands for a cluster of an earlier release. A new cluster would refuse it.
    options = {"check_determinism": STATE is not Shop, **versions}
    return typed.Machine(STATE, Restock, reserve(edit), Label, Left, **options)


def edited():
    return machine("result")


class HandWritten:
    """The same state machine, without a schema or a version."""

    def __init__(self, edit=""):
        inner = machine(edit)
        self.apply, self.query = inner.apply, inner.query
        self.snapshot, self.restore = inner.snapshot, inner.restore


class Versioned(HandWritten):
    machine_version = 1


def create_cluster(directory, replicas=1, storage="segments", feature=FEATURE, **limits):
    """Create a cluster whose file names the unedited state machine."""
    made = cluster.bootstrap_cluster(
        directory / "cluster",
        replicas=replicas,
        machines={"shop": f"{__name__}:machine"},
        storage=storage,
        base_port=free_base_port(replicas),
    )
    timing = replace(made.timing, election_timeout_s=0.2, heartbeat_interval_s=0.02)
    made = replace(made, feature=feature, timing=timing, limits=replace(made.limits, **limits))
    made.path.write_text(cluster.dump(made))
    return made


@asynccontextmanager
async def running(made, make=machine, nodes=None):
    """Run nodes, by default all, and yield them."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(paxos.open_node(made, n, machines={"shop": make()}))
            for n in nodes or made.urls
        ]


async def submit(nodes, commands=HISTORY):
    """Submit commands one by one, and wait until the nodes have applied them."""
    client = nodes[0].client
    for command in commands:
        (outcome,) = await client.submit_many("shop", [typed.request_bytes(command)])
    with trio.fail_after(WAIT_S):
        for node in nodes:
            await node.wait_applied(outcome.slot)


def write(made, make=machine, commands=HISTORY):
    """Run the cluster, submit commands, and stop it. At an old level, this writes an old log."""

    async def run():
        async with running(made, make) as nodes:
            await submit(nodes, commands)

    with earlier_release() if made.feature < FEATURE_MIN else nullcontext():
        trio.run(run)


def read_stock(made, make=machine):
    """Run the cluster, and return the stock of one article."""

    async def run():
        async with running(made, make) as nodes:
            return await typed.Client(nodes[0].client, "shop").read(Left("a"))

    return trio.run(run)


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"}
