"""Test support: a shop's typed machine in several releases, and a cluster and edges that run it."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import paxos
from paxos import typed
from paxos.edge.site import open_edge
from paxos.testing.processes import free_base_port
from statemachines.common.send_format import (
    EDGE_MACHINE,
    Hold,
    Kind,
    decode_status,
    encode_request,
)
from tests.edge.loopback import ANY_PORT
from tests.waiting import until


@dataclass
class Shop(typed.State):
    sales: list[str] = field(default_factory=list)


class SoldOut(paxos.CommandFailed):
    pass


@dataclass(frozen=True)
class Sell(typed.Command[Shop, int]):
    item: str

    def apply(self, shop, at):
        shop.sales.append(self.item)
        if self.item.startswith("gone"):
            raise SoldOut(f"no {self.item} left")
        if self.item == "bug":
            raise KeyError(self.item)
        return len(shop.sales)


@dataclass(frozen=True)
class Refund(typed.Command[Shop, None]):
    item: str

    def apply(self, shop, at):
        shop.sales.append(f"-{self.item}")


@dataclass(frozen=True)
class Sales(typed.Query[Shop, list[str]]):
    def answer(self, shop):
        return shop.sales


def without_refunds():
    return typed.Machine(Shop, Sell, Sales)


def with_refunds():
    return typed.Machine(Shop, Sell, Refund, Sales)


class Cloud:
    """One replica with the shop, which can be stopped and restarted with other code."""

    def __init__(self, directory):
        self.directory = directory
        self.url = f"tcp://127.0.0.1:{free_base_port(1)}"

    @asynccontextmanager
    async def up(self, machine=without_refunds, data="cloud", **options):
        async with paxos.open_node(
            data=self.directory / data,
            url=self.url,
            peers=[self.url],
            machines={"shop": machine},
            builtins=True,
            **options,
        ) as node:
            yield node

    def edge(self, data="site", **options):
        return open_edge(
            [self.url], self.directory / data, scope=["site/"], listen=ANY_PORT, **options
        )

    async def create_edge(self, machine=without_refunds):
        """Give the edge its first copy, which is the only step that needs the cluster."""
        async with self.up(machine), self.edge():
            pass


def shop_at(node):
    return typed.Client(node.client, "shop")


async def queue_status(edge, machine="shop"):
    rows = decode_status((await edge.client.read(EDGE_MACHINE, encode_request(Kind.STATUS))).data)
    return next(row for row in rows if row.machine == machine)


async def held(edge, machine="shop"):
    """Wait until a queue is held, and return the hold."""

    async def hold():
        return (await queue_status(edge, machine)).hold

    return Hold(*await until(hold, "the queue is held"))


async def held_at(edge, number):
    """Wait until the queue is held because the result of this command has changed."""

    async def is_held():
        return f"result of command {number} " in (await held(edge)).why

    await until(is_held, f"command {number} holds the queue")


async def drained(edge, machine="shop"):
    async def is_drained():
        status = await queue_status(edge, machine)
        return not status.pending and status.hold is None

    await until(is_drained, "the queue is empty")


async def decide(edge, action, machine="shop"):
    await edge.client.submit(EDGE_MACHINE, encode_request(Kind.DECIDE, machine, action))
