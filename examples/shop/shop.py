from dataclasses import dataclass, field
from typing import Literal
from uuid import UUID

import paxos
from paxos import typed
from paxos.tasks import current_task, task


@dataclass
class Order:
    id: UUID
    email: str
    sku: str  # the product's code
    cents: int
    receipts: int = 0


@dataclass
class Shop(typed.State):
    stock: dict[str, int] = field(default_factory=dict)
    orders: dict[UUID, Order] = field(default_factory=dict)


@dataclass(frozen=True)
class Restock(typed.Command[Shop, int]):  # changes a Shop and returns an int
    sku: str
    count: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if self.count < 1:
            raise paxos.CommandFailed("the count must be positive")
        shop.stock[self.sku] = shop.stock.get(self.sku, 0) + self.count
        return shop.stock[self.sku]


@dataclass(frozen=True)
class Buy(typed.Command[Shop, Order]):
    email: str
    sku: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> Order:
        if not shop.stock.get(self.sku):
            raise paxos.CommandFailed("out of stock")
        shop.stock[self.sku] -= 1
        cents = 950 if at.version >= 2 else 900
        order = Order(at.uuid(), self.email, self.sku, cents)
        shop.orders[order.id] = order
        send_receipt.enqueue(order.id, order.email)
        return order


@dataclass(frozen=True)
class Orders(typed.Query[Shop, list[Order]]):
    def answer(self, shop: Shop) -> list[Order]:
        return list(shop.orders.values())


@dataclass(frozen=True)
class ReceiptSent(typed.Command[Shop, None]):
    order_id: UUID

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        if order := shop.orders.get(self.order_id):
            order.receipts += 1


@task(attempts=10)  # if the function raises, the worker tries again
async def send_receipt(order_id: UUID, email: str) -> None:
    print("receipt for", email, flush=True)  # call your mail provider here
    async with paxos.open_client() as client:  # reads the same variables as open_node
        await typed.Client(client, "shop").submit(ReceiptSent(order_id), key=current_task().id)


@dataclass(frozen=True)
class Repair(typed.Command[Shop, None]):
    table: Literal["stock", "orders"]
    key: str | UUID
    old: int | Order | None  # None: the record is absent
    new: int | Order | None

    def needs(self, shop: Shop) -> list[paxos.RequiredPermission]:
        return [paxos.RequiredPermission("administer")]

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        match self.table, self.key, self.new:
            case ("orders", UUID(), Order() | None) | ("stock", str(), int() | None):
                table = getattr(shop, self.table)
            case _:
                raise paxos.CommandFailed("the key or the record has the wrong type")
        if isinstance(self.new, int) and self.new < 0:
            raise paxos.CommandFailed("the stock cannot be negative")
        if isinstance(self.new, Order) and self.new.id != self.key:
            raise paxos.CommandFailed("the order has another ID")
        if table.get(self.key) != self.old:
            raise paxos.CommandFailed("the record has changed: read it again")
        if self.new is None:
            table.pop(self.key, None)
        else:
            table[self.key] = self.new


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Restock, Buy, ReceiptSent, Repair, Orders, version=2)
