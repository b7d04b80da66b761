"""The service's rows, and its state machine."""

from __future__ import annotations

from dataclasses import dataclass, field

from paxos import Stamp, typed

ROWS = 10_000
OWNERS = 200
PAGE_ROWS = 20


@dataclass
class Item:
    id: int
    owner: int
    title: str
    body: str
    likes: int


def initial_item(number: int) -> Item:
    """Return a row as it is before the load."""
    return Item(number, number % OWNERS, f"item {number}", "text " * 20, 0)


@dataclass
class Shop(typed.State):
    items: dict[int, Item] = field(default_factory=dict)
    by_owner = typed.Index[Item]("items", "owner", "id")


@dataclass(frozen=True)
class Insert(typed.Command[Shop, None]):
    items: list[Item]

    def apply(self, shop: Shop, at: Stamp) -> None:
        for item in self.items:
            shop.items[item.id] = item


@dataclass(frozen=True)
class Like(typed.Command[Shop, Item]):
    id: int
    by: int

    def apply(self, shop: Shop, at: Stamp) -> Item:
        item = shop.items[self.id]
        item.likes += self.by
        return item


@dataclass(frozen=True)
class Get(typed.Query[Shop, Item]):
    id: int

    def answer(self, shop: Shop) -> Item:
        return shop.items[self.id]


@dataclass(frozen=True)
class Page(typed.Query[Shop, list[Item]]):
    owner: int
    limit: int

    def answer(self, shop: Shop) -> list[Item]:
        return shop.by_owner.find(self.owner, limit=self.limit, reverse=True)


def machine() -> typed.Machine[Shop]:
    """Return the state machine."""
    return typed.Machine(Shop, Insert, Like, Get, Page)
