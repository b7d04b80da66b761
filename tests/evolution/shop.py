"""The state machine that ``test_careless_edits.py`` edits, by replacing parts of this text."""

from dataclasses import dataclass, field

from paxos import CommandFailed, Stamp, typed


@dataclass
class Shop:
    photos: dict[int, bytes] = field(default_factory=dict)
    stock: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Upload(typed.Command[Shop, None]):
    kilobytes: int

    def apply(self, shop: Shop, at: Stamp) -> None:
        shop.photos.update({number: bytes(1000) for number in range(self.kilobytes)})


@dataclass(frozen=True)
class Restock(typed.Command[Shop, int]):
    sku: str
    count: int = 1

    def apply(self, shop: Shop, at: Stamp) -> int:
        if self.count < 1:
            raise CommandFailed("the count must be positive")
        shop.stock[self.sku] = shop.stock.get(self.sku, 0) + self.count
        return shop.stock[self.sku]


@dataclass(frozen=True)
class Discard(typed.Command[Shop, None]):
    item: str

    def apply(self, shop: Shop, at: Stamp) -> None:
        del shop.stock[self.item]


@dataclass(frozen=True)
class Stock(typed.Query[Shop, dict[str, int]]):
    def answer(self, shop: Shop) -> dict[str, int]:
        return dict(shop.stock)


def machine():
    return typed.Machine(Shop, Upload, Restock, Discard, Stock)
