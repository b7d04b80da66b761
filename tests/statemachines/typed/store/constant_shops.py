"""Shops whose commands reach a mutable constant in various ways."""

import copy
from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import ClassVar

import pydantic
import pytest

import paxos
from paxos import Stamp, typed
from statemachines.typed.requests.base import decode_request_result

EMPTY, PRICES, AUDIT = [], {"tea": 2}, []


TEMPLATES = {"basic": {"items": []}}


@dataclass
class Cart:
    items: list[str] = field(default_factory=lambda: EMPTY)
    note: str = ""


class Model(pydantic.BaseModel):
    items: list[str] = []
    note: str = ""


GUEST, MODEL = Cart([]), Model()


@dataclass
class Shop(typed.State):
    lists: dict[str, list[str]] = field(default_factory=dict)
    carts: typed.SortedMap[str, Cart | Model] = field(default_factory=typed.SortedMap)
    tables: dict[str, dict[str, list[str]]] = field(default_factory=dict)
    lazy: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(lambda: EMPTY))
    NOTHING: ClassVar[list[str]] = []


def record(cart):
    cart.note += "x"
    assert cart.note == "x"
    return cart.items


def with_default(shop, user, items=[]):  # noqa: B006 - the mistake under test
    return shop.lists.setdefault(user, items)


WAYS = {
    "list": lambda shop, user: shop.lists.setdefault(user, EMPTY),
    "class variable": lambda shop, user: shop.lists.setdefault(user, shop.NOTHING),
    "default argument": with_default,
    "factory of a record": lambda shop, user: shop.carts.setdefault(user, Cart()).items,
    "factory of a defaultdict": lambda shop, user: shop.lazy[user],
    "record": lambda shop, user: record(shop.carts.setdefault(user, GUEST)),
    "model": lambda shop, user: record(shop.carts.setdefault(user, MODEL)),
    "part": lambda shop, user: shop.lists.setdefault(user, TEMPLATES["basic"]["items"]),
    "shallow copy": lambda s, user: s.tables.setdefault(user, TEMPLATES["basic"].copy())["items"],
}


def define(find_items, **options):
    @dataclass(frozen=True)
    class Add(typed.Command[Shop, list[str]]):
        user: str
        item: str

        def apply(self, shop, at):
            items = find_items(shop, self.user)
            items.append(self.item)
            if self.item == "poison":
                raise paxos.CommandFailed("not for sale")
            return items

    return typed.Machine(Shop, Add, **options), Add


def submit(machine, command):
    at = Stamp(1, 0, 0)
    at.feature = 9
    return decode_request_result(command, machine.apply(typed.request_bytes(command), at))


def reject(machine, add):
    with pytest.raises(paxos.CommandFailed):
        submit(machine, add("eve", "poison"))


SPELLINGS = {
    "replace": lambda new: lambda shop, user: replace(shop.carts.get(user, new), note=user).items,
    "constructor": lambda new: lambda shop, user: Cart(shop.carts.get(user, new).items).items,
    "vars": lambda new: lambda shop, user: vars(shop.carts.get(user, new))["items"],
    "template": lambda new: lambda shop, user: replace(new, note=user).items,
    "or": lambda new: lambda shop, user: copy.copy(shop.carts.get(user) or new).items,
}
