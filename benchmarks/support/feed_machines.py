"""The state machines of ``benchmarks.feed``."""

from __future__ import annotations

from dataclasses import dataclass, field

from benchmarks.support.inventory import Confirm, Inventory, Reserve, Restock, Stock
from paxos import Stamp, typed


def inventory() -> typed.Machine[Inventory]:
    """Return the inventory of ``benchmarks.embedded``, with a feed of all its fields."""
    return typed.Machine(Inventory, Restock, Reserve, Confirm, Stock, feed=["stock", "holds"])


@dataclass
class Order:
    customer: str
    cents: int


@dataclass
class Shop(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)


@dataclass(frozen=True)
class Fill(typed.Command[Shop, None]):
    start: int
    stop: int

    def apply(self, shop: Shop, at: Stamp) -> None:
        for number in range(self.start, self.stop):
            shop.orders[number] = Order(f"customer-{number % 10_000}", number)


def shop() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Fill, feed=["orders"])
