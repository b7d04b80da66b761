"""A typed state machine whose commands give other results in 0.7.0 than in plain Python.

Logs of feature level 8 contain such commands, and must replay to the results that were
acknowledged. The recorded peer-list cluster depends on this code, so its behavior must not change.
"""

from __future__ import annotations

import heapq
import json
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pydantic

import paxos
from paxos import typed


@dataclass(frozen=True)
class Bid:
    bidder: str
    cents: int


class User(pydantic.BaseModel, frozen=True):
    is_admin: bool = False
    phone: str | None = None


@dataclass
class Shop(typed.State):
    heap: list[int] = field(default_factory=list)
    rejected: list[str] = field(default_factory=list)
    money: dict[str, int] = field(default_factory=dict)
    left: list[int] = field(default_factory=list)
    right: list[int] = field(default_factory=list)
    bids: list[Bid] = field(default_factory=list)
    invoices: list[tuple[int, str]] = field(default_factory=list)
    orders: dict[str, tuple[int, ...]] = field(default_factory=dict)
    statements: list[str] = field(default_factory=list)
    users: dict[str, User] = field(default_factory=dict)
    readings: dict[datetime, int] = field(default_factory=dict)


@dataclass(frozen=True)
class PushInTry(typed.Command[Shop, list[str]]):
    """``heappush`` and ``json.dumps`` raise for a field, and the handlers' changes are kept."""

    job: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> list[str]:
        try:
            heapq.heappush(shop.heap, self.job)
        except TypeError:
            shop.rejected.append(f"job {self.job}")
        try:
            shop.statements.append(json.dumps(shop.money))
        except TypeError:
            shop.rejected.append("statement")
        return list(shop.rejected)


@dataclass(frozen=True)
class PushAll(typed.Command[Shop, list[int]]):
    """The command runs twice, and the second run lacks the job that the first one removed."""

    jobs: list[int]

    def apply(self, shop: Shop, at: paxos.Stamp) -> list[int]:
        while self.jobs:
            heapq.heappush(shop.heap, self.jobs.pop())
        return list(shop.heap)


@dataclass(frozen=True)
class MergeAndPay(typed.Command[Shop, int]):
    """The loop visits an entry that it has deleted."""

    account: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        shop.money.update({self.account: 10, f"{self.account}-old": 5})
        paid = 0
        for name, amount in shop.money.items():
            paid += amount + shop.money.pop(f"{name}-old", 0)
        return paid


@dataclass(frozen=True)
class Append(typed.Command[Shop, bool]):
    """Two fields are aliases only until the command ends."""

    value: int
    alias: bool

    def apply(self, shop: Shop, at: paxos.Stamp) -> bool:
        if self.alias:
            shop.right = shop.left
        shop.left.append(self.value)
        return self.value in shop.right


@dataclass(frozen=True)
class Place(typed.Command[Shop, None]):
    bid: Bid

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        shop.bids.append(self.bid)


@dataclass(frozen=True)
class Award(typed.Command[Shop, str]):
    """Each read of a record gives a new object, so the best bid is not removed."""

    def apply(self, shop: Shop, at: paxos.Stamp) -> str:
        best = max(shop.bids, key=lambda bid: bid.cents)
        shop.bids = [bid for bid in shop.bids if bid is not best]
        return best.bidder


@dataclass(frozen=True)
class Bill(typed.Command[Shop, list[int]]):
    """The generator does not see the items that ``extend`` has taken from it."""

    customers: tuple[str, ...]

    def apply(self, shop: Shop, at: paxos.Stamp) -> list[int]:
        shop.invoices.extend((len(shop.invoices) + 1, name) for name in self.customers)
        return [number for number, _ in shop.invoices]


@dataclass(frozen=True)
class Collect(typed.Command[Shop, list[int]]):
    """``+=`` with a field on its right makes a new list, so the one in ``orders`` is unchanged."""

    customer: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> list[int]:
        orders = {self.customer: [0]}
        target = orders[self.customer]
        target += shop.left
        shop.orders[self.customer] = tuple(orders[self.customer])
        return list(shop.orders[self.customer])


@dataclass(frozen=True)
class CloseMonth(typed.Command[Shop, str]):
    """The encoder passes the field to ``default``, which keeps only the keys."""

    def apply(self, shop: Shop, at: paxos.Stamp) -> str:
        shop.statements.append(json.dumps(shop.money, default=list))
        return shop.statements[-1]


@dataclass(frozen=True)
class Patch(typed.Command[Shop, User]):
    """A field that was set to its default arrives unset."""

    name: str
    change: User

    def apply(self, shop: Shop, at: paxos.Stamp) -> User:
        old = shop.users.get(self.name, User())
        shop.users[self.name] = old.model_copy(update=self.change.model_dump(exclude_unset=True))
        return shop.users[self.name]


@dataclass(frozen=True)
class Measure(typed.Command[Shop, list[int]]):
    """The rollback deletes an existing entry if its key is in the hour that autumn repeats."""

    when: datetime
    value: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> list[int]:
        shop.readings[self.when.astimezone(ZoneInfo("Europe/Berlin"))] = self.value
        if self.value < 0:
            raise paxos.CommandFailed("a reading cannot be negative")
        return list(shop.readings.values())


@dataclass(frozen=True)
class Dump(typed.Query[Shop, dict[str, list[str]]]):
    def answer(self, shop: Shop) -> dict[str, list[str]]:
        lists = ("heap", "rejected", "left", "right", "bids", "invoices", "statements")
        return {name: [repr(item) for item in getattr(shop, name)] for name in lists} | {
            "money": [f"{name} {amount}" for name, amount in shop.money.items()],
            "orders": [f"{name} {list(orders)}" for name, orders in shop.orders.items()],
            "users": [f"{name} {user}" for name, user in shop.users.items()],
            "readings": [f"{when.timestamp()} {value}" for when, value in shop.readings.items()],
        }


def machine() -> typed.Machine[Shop]:
    commands = (PushInTry, PushAll, MergeAndPay, Append, Place, Award, Bill, Collect, CloseMonth)
    return typed.Machine(Shop, *commands, Patch, Measure, Dump)


def script(round_number: int) -> list[typed.Command[Shop, Any]]:
    """Return commands that rely on every quirk. Each round uses its own names and values."""
    name, base = f"ann{round_number}", 10 * round_number
    repeated_hour = datetime.fromisoformat(f"2026-10-25T00:3{round_number}+00:00")
    ordinary_hour = datetime.fromisoformat(f"2026-10-26T00:3{round_number}+00:00")
    return [
        PushInTry(base),
        PushAll([base + 1, base + 2, base + 3]),
        MergeAndPay(name),
        Append(base + 1, alias=True),
        Append(base + 2, alias=False),
        Place(Bid(name, base + 9)),
        Place(Bid("bob", base + 5)),
        Award(),
        Award(),
        Bill((name, "bob", "cy")),
        Collect(name),
        CloseMonth(),
        Patch(name, User(is_admin=True, phone="1")),
        Patch(name, User(is_admin=False, phone=None)),
        Measure(repeated_hour, base + 5),
        Measure(repeated_hour, -1),
        Measure(ordinary_hour, base + 6),
    ]
