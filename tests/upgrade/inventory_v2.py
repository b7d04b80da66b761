"""Later versions of the typed state machine in the recorded clusters, with other states."""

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


@dataclass
class CheckedStock(typed.State):
    counts: dict[str, int] = field(default_factory=dict)
    deliveries: int = 0


@dataclass(frozen=True)
class Miscount(typed.Command[CheckedStock, None]):
    def apply(self, stock, at):
        stock.deliveries += 1
        stock.counts["bolt"] = "many"


def adopted():
    """Return version 3, which adopts ``typed.State`` without a migration."""
    return typed.Machine(CheckedStock, Receive, Report, Miscount, version=3, previous=machine())


def machine():
    previous = inventory.stock_machine()
    return typed.Machine(
        Stock, Receive, Report, version=2, previous=previous, migrate=count_deliveries
    )
