"""The application that 0.10.0 and later recorded in ``make_carts.py``. Never change its behavior.

``Add`` starts from a constant, whose list ``replace`` does not copy. Release 0.10.0 does not undo
a rejected command's change to that list, so the rejected item *leaks* into later carts.
"""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed


@dataclass
class Cart:
    owner: str = ""
    items: list[str] = field(default_factory=list)


EMPTY = Cart()


@dataclass
class Shop(typed.State):
    carts: dict[str, Cart] = field(default_factory=dict)
    shelves: dict[int, int] = field(default_factory=dict)
    by_shelf = typed.Index("shelves")


@dataclass(frozen=True)
class Add(typed.Command[Shop, list[str]]):
    user: str
    item: str

    def apply(self, shop, at):
        cart = replace(shop.carts.get(self.user, EMPTY), owner=self.user)
        cart.items.append(self.item)
        if self.item == "piano":
            raise paxos.CommandFailed("over the limit")
        shop.carts[self.user] = cart
        return list(cart.items)


@dataclass(frozen=True)
class Stock(typed.Command[Shop, int]):
    """Spreads new articles over ten shelves, and returns how many are on one of them."""

    count: int

    def apply(self, shop, at):
        for _ in range(self.count):
            shop.shelves[len(shop.shelves)] = len(shop.shelves) % 10
        return shop.by_shelf.count(7)


@dataclass(frozen=True)
class StockTwice(Stock, name="Stock"):
    def apply(self, shop, at):
        return Stock(2 * self.count).apply(shop, at)


@dataclass(frozen=True)
class Carts(typed.Query[Shop, dict[str, list[str]]]):
    def answer(self, shop):
        return {user: cart.items for user, cart in shop.carts.items()}


def machine():
    return typed.Machine(Shop, Add, Stock, Carts)


def edited_machine():
    """Return the machine after an edit that lacks a new version."""
    return typed.Machine(Shop, Add, StockTwice, Carts)


MACHINES = {"shop": machine}
