"""The state machine of ``benchmarks.embedded``: an inventory with expiring reservations."""

from dataclasses import dataclass, field

from paxos import CommandFailed, Stamp, typed


@dataclass
class Inventory(typed.State):
    stock: dict[str, int] = field(default_factory=dict)  # SKU: items available
    holds: dict[str, tuple[str, int]] = field(default_factory=dict)  # order: (SKU, expiry time)

    def due(self) -> int | None:
        return min((expiry for _, expiry in self.holds.values()), default=None)

    def pass_time(self, at: Stamp) -> None:
        for order in [order for order, (_, expiry) in self.holds.items() if expiry <= at.time]:
            sku, _ = self.holds.pop(order)
            self.stock[sku] += 1


@dataclass(frozen=True)
class Restock(typed.Command[Inventory, int]):
    sku: str
    count: int

    def apply(self, state: Inventory, at: Stamp) -> int:
        if self.count < 1:
            raise CommandFailed("the count must be positive")
        state.stock[self.sku] = state.stock.get(self.sku, 0) + self.count
        return state.stock[self.sku]


@dataclass(frozen=True)
class Reserve(typed.Command[Inventory, None]):
    order: str
    sku: str
    seconds: int

    def apply(self, state: Inventory, at: Stamp) -> None:
        if self.order in state.holds or not state.stock.get(self.sku):
            raise CommandFailed("out of stock, or already reserved")
        state.stock[self.sku] -= 1
        state.holds[self.order] = (self.sku, at.time + self.seconds * 1_000_000)


@dataclass(frozen=True)
class Confirm(typed.Command[Inventory, bool]):
    order: str

    def apply(self, state: Inventory, at: Stamp) -> bool:
        return state.holds.pop(self.order, None) is not None


@dataclass(frozen=True)
class Stock(typed.Query[Inventory, dict[str, int]]):
    def answer(self, state: Inventory) -> dict[str, int]:
        return dict(state.stock)


def machine() -> typed.Machine[Inventory]:
    return typed.Machine(Inventory, Restock, Reserve, Confirm, Stock)
