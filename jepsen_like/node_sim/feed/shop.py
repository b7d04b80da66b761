"""The typed machine of the profile, in three versions. Only the second has a migration."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final

from paxos import typed
from paxos.core.state_machine import CommandFailed, Stamp

MACHINE_NAME: Final = "shop"
FIELDS: Final = ("orders", "blocked", "sold", "steps")
LATEST_VERSION: Final = 3

PUT, APPEND, DELETE, MOVE, REVERSE, BLOCK, UNBLOCK, FAIL = range(8)
"""What a step does with each of its keys."""


@dataclass
class Order:
    """A record that commands change in place."""

    cents: int
    notes: list[str] = field(default_factory=list)


@dataclass
class Order2:
    """The same from version 2 on."""

    amount: int
    notes: list[str] = field(default_factory=list)


@dataclass
class Shop(typed.State):
    """The state. ``steps`` counts the commands that have succeeded."""

    orders: dict[int, Order] = field(default_factory=dict)
    blocked: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)
    sold: Counter[int] = field(default_factory=Counter)
    steps: int = 0


@dataclass
class Shop2(typed.State):
    """The same from version 2 on."""

    orders: dict[int, Order2] = field(default_factory=dict)
    blocked: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)
    sold: Counter[int] = field(default_factory=Counter)
    steps: int = 0


def _step(shop: Any, order_class: Any, action: int, keys: tuple[int, ...]) -> None:
    shop.steps += 1
    for key in keys:
        if action in (PUT, FAIL):
            shop.orders[key] = order_class(shop.steps)
            shop.sold[key % 5] += 1
        elif action == BLOCK:
            shop.blocked[f"t{key % 9}"] = shop.steps
        elif action == UNBLOCK:
            shop.blocked.pop(f"t{key % 9}", None)
        elif key not in shop.orders:
            continue
        elif action == APPEND:
            shop.orders[key].notes.append("n")
        elif action == DELETE:
            del shop.orders[key]
        elif action == MOVE:
            shop.orders[key] = shop.orders.pop(key)
    if action == REVERSE:
        shop.orders = {k: v for k, v in reversed(shop.orders.items()) if k not in keys}
    if action == FAIL:
        raise CommandFailed("rolled back")


@dataclass(frozen=True)
class Step(typed.Command[Shop, None]):
    """One action on some keys."""

    action: int
    keys: tuple[int, ...]

    def apply(self, shop: Shop, at: Stamp) -> None:
        """See ``typed.Command``."""
        _step(shop, Order, self.action, self.keys)


@dataclass(frozen=True)
class Step2(typed.Command[Shop2, None], name="Step"):
    """The same from version 2 on."""

    action: int
    keys: tuple[int, ...]

    def apply(self, shop: Shop2, at: Stamp) -> None:
        """See ``typed.Command``."""
        _step(shop, Order2, self.action, self.keys)


def _migrate(old: Shop, at: Stamp) -> Shop2:
    orders = {key: Order2(100 * v.cents, v.notes) for key, v in reversed(old.orders.items())}
    return Shop2(orders, typed.SortedMap(old.blocked), Counter(old.sold), old.steps)


def make_machine(version: int, feed_bytes: int | None) -> typed.Machine[Any]:
    """Return the code of a version, without a feed if ``feed_bytes`` is None."""
    options: dict[str, Any] = {"feed": FIELDS, "feed_bytes": feed_bytes} if feed_bytes else {}
    first = typed.Machine(Shop, Step, check_determinism=False, **(options if version == 1 else {}))
    if version == 1:
        return first
    return typed.Machine(
        Shop2,
        Step2,
        version=version,
        previous=first,
        migrate={2: _migrate},
        check_determinism=False,
        **options,
    )
