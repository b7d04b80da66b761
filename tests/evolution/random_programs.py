"""A shop whose code has variable parts, random edits of those parts, and what each edit changes."""

from __future__ import annotations

import re
from dataclasses import dataclass
from random import Random
from types import ModuleType
from zlib import crc32

from paxos import CommandFailed, Stamp, typed
from paxos.core.state_machine import pass_time
from statemachines.typed.requests.idempotency import make_key_wrapper
from tests.evolution.rollout import module_of

TEMPLATE = """
from dataclasses import dataclass, field, replace

from paxos import CommandFailed, typed
from paxos.tasks import task


@task(kind="receipt")
def receipt(order: int) -> None: ...


@task(kind="ship")
def ship(order: int) -> None: ...


@dataclass
class Order:
    cents: int
    is_paid: bool = False
    tags: list[str] = field(default_factory=list)


@dataclass
class Shop(typed.State):
    catalog: dict[int, str] = field(default_factory=dict)
    orders: dict[int, Order] = field(default_factory=dict)
    by_price: typed.SortedMap[tuple[int, int], None] = field(default_factory=typed.SortedMap)
    journal: list[int] = field(default_factory=list)
    reminders: list[int] = field(default_factory=list)
    revenue: int = 0

    def due(self) -> int | None:
        return 0 if self.reminders else None

    def pass_time(self, at):
        self.reminders.clear()
        $timer


@dataclass(frozen=True)
class Stock(typed.Command[Shop, None]):
    items: int
    size: int

    def apply(self, shop, at):
        shop.catalog.update({number: "x" * self.size for number in range(self.items)})


@dataclass(frozen=True)
class Buy(typed.Command[Shop, int]):
    order: int
    count: int

    def apply(self, shop, at):
        $limit
        $price
        $discount
        $store
        shop.by_price[cents, self.order] = None
        $receipt
        $result


@dataclass(frozen=True)
class Pay(typed.Command[Shop, None]):
    order: int

    def apply(self, shop, at):
        if (order := shop.orders.get(self.order)) is None:
            $unknown
        $pay
        $journal
        $ship


@dataclass(frozen=True)
class Cancel(typed.Command[Shop, None]):
    order: int

    def apply(self, shop, at):
        $cancel


@dataclass(frozen=True)
class Remind(typed.Command[Shop, None]):
    order: int

    def apply(self, shop, at):
        shop.reminders.append(self.order)


def machine():
    return typed.Machine(Shop, Stock, Buy, Pay, Cancel, Remind, version=VERSION)
"""

# The lines of one list do the same. Those of different lists do not.
PARTS = {
    "timer": [
        ["self.revenue -= 1", "self.revenue = self.revenue - 1"],
        ["self.revenue -= 2"],
        ["pass"],
        ["self.revenue -= 1; receipt.enqueue(0)"],
    ],
    "limit": [
        [f"if self.count > {n}: raise CommandFailed({text!r})" for text in ("too many", "no")]
        for n in (5, 8, 20)
    ],
    "price": [[f"cents = {n} * self.count", f"cents = self.count * {n}"] for n in (900, 950)],
    "discount": [
        ["pass"],
        *([f"cents -= 100 if self.count > {n} else 0"] for n in (2, 4, 7)),
        ["cents -= 100 if self.order == 7 else 0"],
    ],
    "store": [
        [
            "shop.orders[self.order] = Order(cents)",
            "shop.orders = {**shop.orders, self.order: Order(cents, tags=[])}",
        ],
        ["shop.orders[self.order] = Order(cents, tags=['new'])"],
        ["shop.orders.setdefault(self.order, Order(cents))"],
        ["shop.orders = {self.order: None, **shop.orders} | {self.order: Order(cents)}"],
    ],
    "receipt": [
        ["pass"],
        ["receipt.enqueue(self.order)", "receipt.enqueue(order=self.order)"],
        ["receipt.enqueue(self.order + 1)"],
        ["receipt.options(priority=5).enqueue(self.order)"],
    ],
    "result": [["return self.order"], ["return self.order + (self.count == 6)"]],
    "unknown": [["return"], ["raise CommandFailed('unknown')", "raise CommandFailed('what?')"]],
    "pay": [
        [
            "order.is_paid = True; shop.revenue += order.cents",
            "shop.revenue += order.cents; shop.orders[self.order] = replace(order, is_paid=True)",
        ],
        ["order.is_paid = True; shop.revenue += order.cents // 2"],
        ["shop.revenue += order.cents"],
    ],
    "journal": [
        ["shop.journal.append(self.order)", "shop.journal = [*shop.journal, self.order]"],
        ["shop.journal.insert(0, self.order)"],
        ["shop.journal = [*shop.journal, self.order][-2:]"],
    ],
    "ship": [["pass"], ["ship.enqueue(self.order)"], ["if order.cents > 3000: ship.enqueue(0)"]],
    "cancel": [
        [
            "shop.orders.pop(self.order, None)",
            "shop.orders = {n: each for n, each in shop.orders.items() if n != self.order}",
        ],
        ["pass"],
        ["shop.orders.pop(self.order + 1, None)"],
    ],
}

EDIT_KINDS = ("careless", "careless", "refactoring", "versioned", "version without a branch")
HARMLESS_KINDS = ("refactoring", "versioned")

Request = tuple[str, tuple[int, ...]]
"""The name of a command class, and its arguments."""


@dataclass(frozen=True)
class Edit:
    kind: str
    old: ModuleType
    new: ModuleType
    description: str


def random_edit(rng: Random) -> Edit:
    kind = rng.choice(EDIT_KINDS)
    groups = {name: rng.choice(choices) for name, choices in PARTS.items()}
    old = {name: [rng.choice(lines)] for name, lines in groups.items()}
    if kind == "refactoring":
        new = {name: [rng.choice(lines)] for name, lines in groups.items()}
    else:
        new = dict(old)
        for name in rng.sample(list(PARTS), rng.choice((1, 1, 2))):
            line = rng.choice(rng.choice([each for each in PARTS[name] if each != groups[name]]))
            branches = ["if at.version >= 2:", f"    {line}", "else:", f"    {old[name][0]}"]
            new[name] = branches if kind == "versioned" else [line]
    changes = {name: (old[name], new[name]) for name in old if old[name] != new[name]}
    version = 2 if kind.startswith("version") else 1
    return Edit(kind, _load(old, 1), _load(new, version), f"{kind}: {changes}")


def _load(parts: dict[str, list[str]], version: int) -> ModuleType:
    source = re.sub(r"( +)\$(\w+)", lambda m: "\n".join(m[1] + s for s in parts[m[2]]), TEMPLATE)
    return module_of(source.replace("VERSION", str(version)))


def random_requests(
    rng: Random, count: int, names=("Buy", "Buy", "Pay", "Cancel")
) -> list[Request]:
    chosen = ((rng.choice(names), rng.randrange(8)) for _ in range(count))
    return [(name, (n, rng.randint(1, 9)) if name == "Buy" else (n,)) for name, n in chosen]


def encode(module: ModuleType, request: Request, key: str) -> bytes:
    """Encode a command with a key, so that the machine's snapshot holds its result."""
    command = getattr(module, request[0])(*request[1])
    return make_key_wrapper(command, key, 3600)(typed.request_bytes(command))


def contents(machine: typed.Machine) -> int:
    """Return a checksum of the data, the enqueued tasks, and the results of the keyed commands."""
    checksum = 0
    for chunk in machine.snapshot():
        checksum = crc32(chunk[4:], checksum)  # a chunk starts with its own CRC, which could cancel
    return checksum


def first_difference(edit: Edit, requests: list[Request], start: int) -> int | str | None:
    """Return the position of the first request that the edit changes, "timer", or None.

    The new code takes over before the request at ``start``. This compares whole states, and so does
    not depend on the checksums that are under test.
    """
    old, new = edit.old.machine(), edit.new.machine()
    new.adopt(1, old.common_schema(1, [old.describe()], b"", True))
    for position, request in enumerate(requests):
        if position == start:
            new.restore(old.snapshot())
        machines, at = (old, new) if position >= start else (old,), Stamp(position + 1, 0, 1)
        for machine in machines:
            pass_time(machine, at)
        if position >= start and contents(old) != contents(new):
            return "timer"
        results = {_apply(each, encode(edit.old, request, str(position)), at) for each in machines}
        if position >= start and (len(results) > 1 or contents(old) != contents(new)):
            return position
    return None


def _apply(machine: typed.Machine, command: bytes, at: Stamp) -> bytes | None:
    try:
        return machine.apply(command, at)
    except CommandFailed:
        return None
