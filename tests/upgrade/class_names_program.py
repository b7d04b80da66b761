"""Prints the library's path, the class names that a command can store, and pickles of values."""

import pickle
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pkgutil import resolve_name

import paxos
from paxos import typed

Mismatch = resolve_name("statemachines.typed.serialization:Mismatch")


@dataclass
class Shop(typed.State):
    stock: dict[str, int] = field(default_factory=dict)
    carts: dict[str, list[str]] = field(default_factory=dict)
    groups: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    visits: Counter[str] = field(default_factory=Counter)
    tags: set[str] = field(default_factory=set)
    log: typed.SortedMap[int, str] = field(default_factory=typed.SortedMap)

    by_stock = typed.Index("stock")


@dataclass(frozen=True)
class Describe(typed.Command[Shop, None]):
    def apply(self, shop, at):
        values = shop.stock, shop.carts, shop.groups, shop.visits, shop.tags, shop.log
        for each in (*values, shop.stock.items(), shop.by_stock, shop.log.page(limit=1)):
            print(type(each), each.__class__)
        print(typed.StateError, Mismatch, typed.KeyReused)
        print(pickle.dumps((shop, shop.log.page(limit=1)), 0))


if __name__ == "__main__":
    print(paxos.__file__)
    typed.Machine(Shop, Describe).apply(typed.request_bytes(Describe()), paxos.Stamp(1, 0, 0, 0))
