"""A shop that numbers its orders. ``shop_cluster.py`` deploys edited copies of this file."""

from dataclasses import dataclass, field

import paxos
from paxos import typed
from paxos.tasks import task


@task(kind="receipt")
def send_receipt(customer: str, number: int) -> None:
    """Only declares the task. A test's worker has its own function of this kind."""


@dataclass
class Shop(typed.State):
    orders: dict[str, int] = field(default_factory=dict)
    last_number: int = 0


@dataclass(frozen=True)
class PlaceOrder(typed.Command[Shop, int]):
    customer: str
    count: int
    wants_receipt: bool = False

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if self.count < 0:
            raise paxos.CommandFailed("invalid count")
        shop.last_number += 1
        shop.orders[self.customer] = shop.last_number
        if self.wants_receipt:
            send_receipt.enqueue(self.customer, shop.last_number)
        return shop.last_number


@dataclass(frozen=True)
class Orders(typed.Query[Shop, dict[str, int]]):
    def answer(self, shop: Shop) -> dict[str, int]:
        return dict(shop.orders)


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, PlaceOrder, Orders)
