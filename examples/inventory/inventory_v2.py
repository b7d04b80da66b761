"""Version 2 of the inventory: it renames Restock to AddStock, and counts the items sold."""

from dataclasses import dataclass, field

import inventory as v1

from paxos import CommandFailed, Stamp, typed


@dataclass
class Item:
    available: int = 0
    sold: int = 0


@dataclass
class Inventory(typed.State):
    stock: dict[str, Item] = field(default_factory=dict)  # version 1 has dict[str, int]
    holds: dict[str, tuple[str, int]] = field(default_factory=dict)

    def due(self) -> int | None:
        return min((expiry for _, expiry in self.holds.values()), default=None)

    def pass_time(self, at: Stamp) -> None:
        for order in [order for order, (_, expiry) in self.holds.items() if expiry <= at.time]:
            sku, _ = self.holds.pop(order)
            self.stock[sku].available += 1


@dataclass(frozen=True)
class Reserve(typed.Command[Inventory, None]):
    order: str
    sku: str
    seconds: int

    def apply(self, state: Inventory, at: Stamp) -> None:
        if self.order in state.holds or not state.stock.get(self.sku, Item()).available:
            raise CommandFailed("out of stock, or already reserved")
        state.stock[self.sku].available -= 1
        state.holds[self.order] = (self.sku, at.time + self.seconds * 1_000_000)


@dataclass(frozen=True)
class Confirm(typed.Command[Inventory, bool]):
    order: str

    def apply(self, state: Inventory, at: Stamp) -> bool:
        if self.order not in state.holds:
            return False
        sku, _ = state.holds.pop(self.order)
        state.stock[sku].sold += 1
        return True


@dataclass(frozen=True)
class Stock(typed.Query[Inventory, dict[str, int]]):
    def answer(self, state: Inventory) -> dict[str, int]:
        return {sku: item.available for sku, item in state.stock.items()}


@dataclass(frozen=True)
class AddStock(typed.Command[Inventory, int], name="Restock"):  # the name in the log stays
    sku: str
    count: int

    def apply(self, state: Inventory, at: Stamp) -> int:
        if self.count < 1:
            raise CommandFailed("the count must be positive")
        item = state.stock.setdefault(self.sku, Item())
        item.available += self.count
        return item.available


def migrate(old: v1.Inventory, at: Stamp) -> Inventory:
    return Inventory({sku: Item(count) for sku, count in old.stock.items()}, dict(old.holds))


def machine() -> typed.Machine[Inventory]:
    requests = (AddStock, Reserve, Confirm, Stock)
    return typed.Machine(Inventory, *requests, version=2, migrate=migrate, previous=v1.machine())
