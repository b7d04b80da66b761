"""A typed state machine with timers and a watch, and variants of it with one bug each."""

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import paxos
from paxos import typed

HOLD_US = 15 * 60 * 1_000_000


@dataclass(frozen=True)
class Item:
    count: int = 0
    price: Decimal = Decimal(0)


@dataclass
class Shop:
    items: dict[str, Item] = field(default_factory=dict)
    holds: dict[str, int] = field(default_factory=dict)  # the expiry time, by item
    closes: datetime | None = None

    def due(self) -> int | None:
        return min(self.holds.values(), default=None)

    def pass_time(self, at: paxos.Stamp) -> None:
        for name in [name for name, expiry in self.holds.items() if expiry <= at.time]:
            del self.holds[name]
            self.release(name)

    def release(self, name: str) -> None:
        self.change(name, 1)

    def change(self, name: str, by: int) -> int:
        item = self.items.get(name, Item())
        self.items[name] = replace(item, count=item.count + by)
        return item.count + by


@dataclass(frozen=True)
class Add(typed.Command[Shop, int]):
    name: str
    count: int = 1

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if self.count < 1:
            raise paxos.CommandFailed("the count must be positive")
        return shop.change(self.name, self.count)


@dataclass(frozen=True)
class Hold(typed.Command[Shop, int]):
    name: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if self.name in shop.holds or shop.items.get(self.name, Item()).count < 1:
            raise paxos.CommandFailed("not available")
        shop.holds[self.name] = at.time + HOLD_US
        return shop.change(self.name, -1)


@dataclass(frozen=True)
class Close(typed.Command[Shop, datetime]):
    when: datetime
    delay: timedelta

    def apply(self, shop: Shop, at: paxos.Stamp) -> datetime:
        shop.closes = self.when + self.delay
        return shop.closes


@dataclass(frozen=True)
class Find(typed.Query[Shop, Item | None]):
    name: str

    def answer(self, shop: Shop) -> Item | None:
        return shop.items.get(self.name)


@dataclass(frozen=True)
class InStock(typed.Watch[Shop, int]):
    name: str

    def answer(self, shop: Shop) -> int | None:
        return shop.items.get(self.name, Item()).count or None


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Add, Hold, Close, Find, InStock)


@dataclass(frozen=True)
class Take(typed.Command[Shop, int]):
    name: str
    count: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if shop.change(self.name, -self.count) < 0:
            raise paxos.CommandFailed("out of stock")
        return self.count


def fails_after_a_change() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Add, Take, Find)


@dataclass(frozen=True)
class Drop(typed.Command[Shop, Item]):
    name: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> Item:
        return shop.items.pop(self.name)


def command_crashes() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Add, Drop, Find)


@dataclass(frozen=True)
class Share(typed.Query[Shop, float]):
    people: int

    def answer(self, shop: Shop) -> float:
        return len(shop.items) / self.people


def query_crashes() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Add, Share)


@dataclass
class BrokenTimer(Shop):
    def release(self, name: str) -> None:
        raise NotImplementedError(name)


def timer_crashes() -> typed.Machine[Shop]:
    return typed.Machine(BrokenTimer, Add, Hold, Find)


@dataclass
class TakesTwice(Shop):
    def release(self, name: str) -> None:
        self.change(name, -1)


def timer_takes_twice() -> typed.Machine[Shop]:
    return typed.Machine(TakesTwice, Add, Hold, Find)


@dataclass(frozen=True)
class Year(typed.Command[Shop, int]):
    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        return datetime.now(UTC).year


def reads_the_clock() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Year, Find, check_determinism=False)
