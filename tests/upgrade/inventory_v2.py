"""Version 2 of the typed state machine in the recorded clusters, with another state."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from paxos import typed
from tests.golden import inventory


@dataclass
class Stock:
    counts: dict[str, int] = field(default_factory=dict)
    deliveries: int = 0


@dataclass(frozen=True)
class Receive(typed.Command[Stock, int], name="Deliver"):
    sku: str = typed.field(name="article")
    count: int

    def apply(self, stock, at):
        stock.counts[self.sku] = stock.counts.get(self.sku, 0) + self.count
        stock.deliveries += 1
        return stock.counts[self.sku]


@dataclass(frozen=True)
class Report(typed.Query[Stock, str]):
    def answer(self, stock):
        return json.dumps([sorted(stock.counts.items()), stock.deliveries])


def count_deliveries(old, at):
    return Stock(old.counts, len(old.deliveries))


def machine():
    previous = inventory.stock_machine()
    return typed.Machine(
        Stock, Receive, Report, version=2, previous=previous, migrate=count_deliveries
    )
