"""A typed state machine with every kind of field: for tests that need one to import."""

from __future__ import annotations

from dataclasses import dataclass, field

from paxos import typed
from paxos.core.state_machine import CommandFailed, Stamp


@dataclass(frozen=True)
class Item:
    count: int
    price: float = 1.5
    tags: tuple[str, ...] = ()


@dataclass
class Stock:
    items: dict[str, Item] = field(default_factory=dict)
    places: dict[tuple[int, bool], str | None] = field(default_factory=dict)
    events: list[bytes] = field(default_factory=list)
    product: int = 1
    last: Item | None = None


@dataclass(frozen=True)
class Add(typed.Command[Stock, Item]):
    name: str
    item: Item

    def apply(self, stock: Stock, at: Stamp) -> Item:
        if self.item.count < 0:
            raise CommandFailed(f"{self.name}: {self.item.count} is too few")
        before = stock.items.get(self.name, Item(0))
        new = Item(before.count + self.item.count, self.item.price, self.item.tags)
        stock.items[self.name] = stock.last = new
        stock.events.append(b"add %d" % at.slot)
        stock.product *= self.item.count + 1
        return new


@dataclass(frozen=True)
class Remove(typed.Command[Stock, None]):
    name: str

    def apply(self, stock: Stock, at: Stamp) -> None:
        if stock.items.pop(self.name, None) is None:
            raise CommandFailed(f"there is no {self.name}")
        stock.last = None
        stock.events.clear()


@dataclass(frozen=True)
class Place(typed.Command[Stock, int]):
    shelf: int
    high: bool
    name: str | None = None

    def apply(self, stock: Stock, at: Stamp) -> int:
        stock.places[self.shelf, self.high] = self.name
        return len(stock.places)


@dataclass(frozen=True)
class Find(typed.Query[Stock, tuple[Item | None, int]]):
    name: str

    def answer(self, stock: Stock) -> tuple[Item | None, int]:
        return stock.items.get(self.name), stock.product


def machine() -> typed.Machine[Stock]:
    return typed.Machine(Stock, Add, Remove, Place, Find)
