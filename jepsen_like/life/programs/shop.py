"""The chain's application: a typed state machine with indexes, timers and a task.

``jepsen_like.life.builds`` deploys edited copies of this file, as the module ``shop``.
"""

import os
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

import paxos
from paxos import typed
from paxos.tasks import current_task, task

OLDEST_VERSION = 1
VERSION = 1
LOOP_MIGRATIONS_THROUGH = 1
HAS_VOUCHERS = True


@cache
def _client() -> typed.BlockingClient:
    return typed.BlockingClient(paxos.blocking.open_client(), "shop")


@task(attempts=100, backoff=0.2)
def send_mail(number: int) -> None:
    """Mail a sale's receipt, as in the tutorial. A file stands in for the mail server."""
    with open(os.environ["SHOP_MAILS"], "a", encoding="utf-8") as mails:
        mails.write(f"{number} {current_task().id}\n")
    _client().submit(MarkMailed(number), key=current_task().id)


@dataclass
class Sale:
    """A sale. Its counters show how often its migrations, task and timer took effect."""

    number: int
    cents: int
    tags: list[str]
    uuid: str
    version: int
    mails: int = 0
    timers: int = 0


@dataclass
class Shop(typed.State):
    """The sales by invoice number, their timers, and one address to erase."""

    sales: dict[int, Sale] = field(default_factory=dict)
    timers: typed.SortedMap[tuple[int, int], bool] = field(default_factory=typed.SortedMap)
    address: str = ""

    by_number = typed.Index("sales", "number")
    by_tag = typed.Index("sales", "tags", "mails")

    def due(self) -> int | None:
        """Return the time of the next timer."""
        return next((time for time, _ in self.timers), None)

    def pass_time(self, at: paxos.Stamp) -> None:
        """Fire the timers that are due."""
        for time, invoice in list(self.timers):
            if time <= at.time:
                del self.timers[time, invoice]
                self.sales[invoice].timers += 1


@dataclass(frozen=True)
class Sell(typed.Command[Shop, tuple[int, str]]):
    """A sale. ``photo`` only takes up space in queues and logs."""

    number: int
    cents: int
    tags: list[str]
    photo: bytes = b""

    def apply(self, shop: Shop, at: paxos.Stamp) -> tuple[int, str]:
        """Return the invoice number, which depends on earlier sales, and a random ID."""
        invoice, uuid = len(shop.sales) + 1, str(at.uuid())
        shop.sales[invoice] = Sale(self.number, self.cents, self.tags, uuid, at.version)
        shop.timers[at.time + 200_000, invoice] = True
        send_mail.enqueue(self.number)
        if self.cents < 0:  # last, so that everything above must be rolled back
            raise paxos.CommandFailed("the price is negative")
        return invoice, uuid


@dataclass(frozen=True)
class SellVoucher(Sell):
    """A class that a deployment deletes while a site still has it in its queue."""


@dataclass(frozen=True)
class MarkMailed(typed.Command[Shop, None]):
    """The last step of ``send_mail``."""

    number: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        """Count the mail."""
        for invoice in shop.by_number.find_keys(self.number):
            shop.sales[invoice].mails += 1


@dataclass(frozen=True)
class SetAddress(typed.Command[Shop, str]):
    """A change of personal data."""

    address: str

    def apply(self, shop: Shop, at: paxos.Stamp) -> str:
        """Return the previous address, so that a stored result has it too."""
        previous, shop.address = shop.address, self.address
        return previous


@dataclass(frozen=True)
class ListSales(typed.Query[Shop, list[tuple[int, int, int, str, int, int, int]]]):
    """Every sale, in the order of its invoice."""

    def answer(
        self, shop: Shop, *, version: int = 1
    ) -> list[tuple[int, int, int, str, int, int, int]]:
        """Return the fields of ``ledger.Row``."""
        return [
            (invoice, sale.number, sale.cents, sale.uuid, sale.version, sale.mails, sale.timers)
            for invoice, sale in shop.sales.items()
        ]


@dataclass(frozen=True)
class CountSales(typed.Query[Shop, int]):
    """A cheap query."""

    def answer(self, shop: Shop, *, version: int = 1) -> int:
        """Return the number of sales."""
        return len(shop.sales)


@dataclass(frozen=True)
class CheckIndexes(typed.Query[Shop, bool]):
    """A comparison of both indexes with a scan."""

    def answer(self, shop: Shop, *, version: int = 1) -> bool:
        """Return whether they agree."""
        sales = list(shop.sales.items())
        by_number = sorted((sale.number, invoice) for invoice, sale in sales)
        lamps = sorted((sale.mails, invoice) for invoice, sale in sales if "lamp" in sale.tags)
        found = [list(shop.by_number.find_keys()), list(shop.by_tag.find_keys("lamp"))]
        return found == [[invoice for _, invoice in scan] for scan in (by_number, lamps)]


def _convert(sale: Sale) -> Sale:
    return replace(sale, version=sale.version + 1)


def _migrate_in_background(shop: Shop, at: paxos.Stamp) -> None:
    shop.sales = typed.convert_each(shop.sales, _convert)


def _migrate_in_loop(shop: Shop, at: paxos.Stamp) -> None:
    for sale in shop.sales.values():
        sale.version += 1


def machine() -> typed.Machine[Shop]:
    """Create the state machine."""
    requests: list[type[Any]] = [Sell, MarkMailed, SetAddress, ListSales, CountSales, CheckIndexes]
    if HAS_VOUCHERS:
        requests.append(SellVoucher)
    migrations = {
        version: _migrate_in_loop if version <= LOOP_MIGRATIONS_THROUGH else _migrate_in_background
        for version in range(OLDEST_VERSION + 1, VERSION + 1)
    }
    return typed.Machine(
        Shop, *requests, version=VERSION, oldest_version=OLDEST_VERSION, migrate=migrations or None
    )
