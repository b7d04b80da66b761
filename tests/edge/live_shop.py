"""The code of ``test_send_live``: two releases of a shop, and a process that runs some sites.

As a program, it takes the replicas' URLs, a directory and the numbers of its sites. Each site
appends to its ledger ``try AMOUNT`` before a send, and ``sent AMOUNT NUMBER`` after it. Once the
file ``stop`` exists, it drains its queue, and writes its rejections to ``SITE.done``.
"""

from __future__ import annotations

import json
import os
import random
import sys
from dataclasses import dataclass, field
from pathlib import Path

import trio

import paxos
from paxos import typed
from tests.waiting import until

VERSION_VARIABLE = "LIVE_SHOP_VERSION"


def is_rejected(amount):
    return amount % 20 == 0


@dataclass
class Sales(typed.State):
    amounts: dict[str, int] = field(default_factory=dict)  # by site and position
    counts: dict[int, int] = field(default_factory=dict)


@dataclass
class SalesWithTotals(typed.State):
    amounts: dict[str, int] = field(default_factory=dict)
    counts: dict[int, int] = field(default_factory=dict)
    totals: dict[int, int] = field(default_factory=dict)


def record(sales, site, amount):
    if is_rejected(amount):
        raise paxos.CommandFailed(f"{amount} is not a price")
    sales.counts[site] = sales.counts.get(site, 0) + 1
    sales.amounts[f"{site} {sales.counts[site]}"] = amount


@dataclass(frozen=True)
class Sell(typed.Command[Sales, None]):
    site: int
    amount: int

    def apply(self, sales, at):
        record(sales, self.site, self.amount)


@dataclass(frozen=True)
class SellAndAdd(typed.Command[SalesWithTotals, None], name="Sell"):
    site: int
    amount: int
    discount: int = 0

    def apply(self, sales, at):
        record(sales, self.site, self.amount)
        sales.totals[self.site] = sales.totals.get(self.site, 0) + self.amount - self.discount


@dataclass(frozen=True)
class Report(typed.Query[SalesWithTotals, tuple[int, list[int]]]):
    site: int

    def answer(self, sales):
        positions = range(1, sales.counts.get(self.site, 0) + 1)
        return sales.totals.get(self.site, 0), [
            sales.amounts[f"{self.site} {n}"] for n in positions
        ]


def add_totals(old, at):
    totals = {}
    for key, amount in old.amounts.items():
        site = int(key.split()[0])
        totals[site] = totals.get(site, 0) + amount
    return SalesWithTotals(dict(old.amounts), dict(old.counts), totals)


def machine():
    first = typed.Machine(Sales, Sell)
    if os.environ.get(VERSION_VARIABLE, "1") == "1":
        return first
    return typed.Machine(
        SalesWithTotals, SellAndAdd, Report, version=2, previous=first, migrate=add_totals
    )


async def run_site(urls, directory, site):
    ledger = os.open(directory / f"{site}.ledger", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    options = {"scope": [f"site-{site}/"], "listen": "tcp://127.0.0.1:0"}
    async with paxos.open_edge(urls, directory / str(site), **options) as edge:
        shop = typed.Client(edge.client, "shop")
        is_first = True
        while is_first or not (directory / "stop").exists():
            amount, is_first = random.getrandbits(48), False
            os.write(ledger, b"try %d\n" % amount)
            receipt = await shop.send(Sell(site, amount), timeout=120)
            os.write(ledger, b"sent %d %d\n" % (amount, receipt.number))
            await trio.sleep(random.random() * 0.5)
        await until(lambda: edge.status()["edge"]["send_queues"][0]["pending"] == 0)
        rejections = [(each.command(Sell).amount, each.reason) for each in await shop.rejections()]
        (directory / f"{site}.done").write_text(json.dumps(rejections))


async def main(urls, directory, *sites):
    async with trio.open_nursery() as nursery:
        for site in sites:
            nursery.start_soon(run_site, urls, Path(directory), int(site))


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
