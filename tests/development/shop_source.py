"""The tutorial's shop as source text, and its edits."""

SHOP = """
from dataclasses import dataclass, field
from uuid import UUID

import paxos
from paxos import typed


@dataclass
class Order:
    id: UUID
    email: str
    sku: str
    cents: int


@dataclass
class Shop(typed.State):
    stock: dict[str, int] = field(default_factory=dict)
    orders: dict[UUID, Order] = field(default_factory=dict)


@dataclass(frozen=True)
class Restock(typed.Command[Shop, int]):
    sku: str
    count: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        shop.stock[self.sku] = shop.stock.get(self.sku, 0) + self.count
        return shop.stock[self.sku]


@dataclass(frozen=True)
class Buy(typed.Command[Shop, Order]):
    email: str
    sku: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> Order:
        if not shop.stock[self.sku]:
            raise paxos.CommandFailed("out of stock")
        shop.stock[self.sku] -= 1
        order = Order(at.uuid(), self.email, self.sku, cents=900)
        shop.orders[order.id] = order
        return order


@dataclass(frozen=True)
class Orders(typed.Query[Shop, list[Order]]):
    def answer(self, shop: Shop) -> list[Order]:
        return list(shop.orders.values())


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Restock, Buy, Orders, version=1)
"""

_BUY = "        shop.stock[self.sku] -= 1\n"
_ORDERS = "    orders: dict[UUID, Order] = field(default_factory=dict)\n"

EDITS = {
    "price": ("cents=900", "cents=1200"),
    "validation": (
        _BUY,
        f'        if "@" not in self.email:\n            raise paxos.CommandFailed("bad")\n{_BUY}',
    ),
    "state field": (_ORDERS, f"{_ORDERS}    revenue: int = 0\n"),
    "record field": ("    cents: int\n", '    cents: int\n    note: str = ""\n'),
    "KeyError": ("not shop.stock[self.sku]", "not shop.stock.get(self.sku)"),
    "rename": (".stock", ".inventory", "    stock:", "    inventory:"),
}
"""The six edits of a working day, as pairs of old and new text. Only the last loses the data."""


def edit(source, *pairs):
    for old, new in zip(pairs[::2], pairs[1::2], strict=True):
        assert old in source, old
        source = source.replace(old, new)
    return source
