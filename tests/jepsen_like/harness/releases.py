"""Pairs of releases of a typed and a hand-written state machine, with safe and unsafe edits."""

import itertools
import json
from collections.abc import Iterable
from dataclasses import dataclass, field

import paxos
from paxos import typed

# --- typed ----------------------------------------------------------------------------------------


@dataclass
class Stock:
    counts: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Restock(typed.Command[Stock, int]):
    item: str
    count: int = 1

    def apply(self, stock: Stock, at: paxos.Stamp) -> int:
        if self.count < 1:
            raise paxos.CommandFailed(self.complaint())
        stock.counts[self.item] = self.total(stock.counts.get(self.item, 0), at)
        return stock.counts[self.item]

    def complaint(self) -> str:
        return "the count must be postive"

    def total(self, before: int, at: paxos.Stamp) -> int:
        return before + self.count


@dataclass(frozen=True)
class Count(typed.Query[Stock, int]):
    item: str

    def answer(self, stock: Stock) -> int:
        return stock.counts.get(self.item, 0)


def first() -> typed.Machine[Stock]:
    return typed.Machine(Stock, Restock, Count)


@dataclass(frozen=True)
class Reworded(Restock, name="Restock"):
    def complaint(self) -> str:
        return "the count must be positive"


@dataclass(frozen=True)
class Clear(typed.Command[Stock, int]):
    item: str

    def apply(self, stock: Stock, at: paxos.Stamp) -> int:
        return stock.counts.pop(self.item, 0)


@dataclass(frozen=True)
class Items(typed.Query[Stock, int]):
    def answer(self, stock: Stock) -> int:
        return len(stock.counts)


def reworded_and_extended() -> typed.Machine[Stock]:
    return typed.Machine(Stock, Reworded, Clear, Count, Items)


@dataclass(frozen=True)
class Capped(Restock, name="Restock"):
    def total(self, before: int, at: paxos.Stamp) -> int:
        return min(before + self.count, 5)


def changed_logic() -> typed.Machine[Stock]:
    return typed.Machine(Stock, Capped, Count)


@dataclass(frozen=True)
class CappedLater(Restock, name="Restock"):
    def total(self, before: int, at: paxos.Stamp) -> int:
        return min(before + self.count, 5) if at.version >= 2 else before + self.count


def changed_logic_in_a_version() -> typed.Machine[Stock]:
    return typed.Machine(Stock, CappedLater, Count, version=2)


@dataclass(frozen=True)
class AddStock(Restock):
    pass


def renamed() -> typed.Machine[Stock]:
    return typed.Machine(Stock, AddStock, Count)


@dataclass
class Totals(Stock):
    total: int = 0


@dataclass(frozen=True)
class Totaled(Restock, name="Restock"):
    def apply(self, stock: Totals, at: paxos.Stamp) -> int:
        count = super().apply(stock, at)
        stock.total += self.count
        return count


def total_is_the_sum(stock: Totals) -> None:
    assert stock.total == sum(stock.counts.values())


def _second(migrate, **options) -> typed.Machine[Totals]:
    return typed.Machine(
        Totals, Totaled, Count, version=2, previous=first(), migrate=migrate, **options
    )


def migrated() -> typed.Machine[Totals]:
    return _second(lambda old, _: Totals(old.counts, sum(old.counts.values())))


def migration_forgets() -> typed.Machine[Totals]:
    return _second(lambda old, _: Totals(old.counts))


def migration_crashes() -> typed.Machine[Totals]:
    return _second(lambda old, _: Totals(old.counts, old.counts["a"]))


_SERIAL = itertools.count()


def migration_counts_calls() -> typed.Machine[Totals]:
    return _second(lambda old, _: Totals(old.counts, next(_SERIAL)), check_determinism=False)


def migration_iterates_a_set() -> typed.Machine[Totals]:
    return _second(
        lambda old, _: Totals({item: old.counts[item] for item in set(old.counts)}),
        check_determinism=False,
    )


def state_changed_without_a_version() -> typed.Machine[Totals]:
    return typed.Machine(Totals, Totaled, Count)


# --- hand-written ---------------------------------------------------------------------------------


class Meter:
    """Counts in whole units."""

    complaint = "no such comand"

    def __init__(self) -> None:
        self.total = 0

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        if command not in self.commands(at):
            raise paxos.CommandFailed(self.complaint)
        self.total = self.total + self.step(at) if command == b"add" else 0
        return self.query(b"")

    def commands(self, at: paxos.Stamp) -> tuple[bytes, ...]:
        return (b"add",)

    def step(self, at: paxos.Stamp) -> int:
        return 1

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.total

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps(self.total).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.total = json.loads(b"".join(chunks))


class RewordedMeter(Meter):
    complaint = "no such command"


class UndeclaredTenths(Meter):
    def step(self, at: paxos.Stamp) -> int:
        return 10


class Tenths(RewordedMeter):
    """Counts in tenths from version 2 on, which also adds a command."""

    machine_version = 2

    def commands(self, at: paxos.Stamp) -> tuple[bytes, ...]:
        return (b"add", b"reset") if at.version >= 2 else (b"add",)

    def step(self, at: paxos.Stamp) -> int:
        return 10 if at.version >= 2 else 1

    def migrate(self, at: paxos.Stamp) -> None:
        self.total *= 10


class Hundredths(Tenths):
    machine_version, oldest_version = 3, 2

    def step(self, at: paxos.Stamp) -> int:
        return 100 if at.version >= 3 else 10


class CrashingTenths(Tenths):
    def migrate(self, at: paxos.Stamp) -> None:
        self.total = [0, 10][self.total]


class UnstableTenths(Tenths):
    def migrate(self, at: paxos.Stamp) -> None:
        self.total *= next(_SERIAL)
