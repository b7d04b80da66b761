"""A task that replicated code calls without ``.enqueue``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from paxos import Stamp, typed
from paxos.core.config import FEATURE
from paxos.tasks import task
from tests.upgrade.old_schemas import at_level

charges: list[int] = []


@pytest.fixture(autouse=True)
def _forget_charges() -> Iterator[None]:
    yield
    charges.clear()


@task
def charge(order: int) -> None:
    charges.append(order)


@task
async def charge_async(order: int) -> None:
    charges.append(order)


def charge_quietly() -> None:
    with suppress(Exception):
        charge(1)


CALLS: dict[str, Callable[[], Any]] = {
    "plain": lambda: charge(1),
    "async": lambda: asyncio.run(charge_async(1)),
    "partial": partial(charge, 1),
    "getattr": lambda: getattr(sys.modules[__name__], "CHARGE".lower())(1),
    "options": lambda: charge.options(priority=1)(1),
    "caught": charge_quietly,
}


@dataclass
class Shop(typed.State):
    orders: int = 0

    def due(self) -> int | None:
        return None

    def pass_time(self, at: Stamp) -> None:
        charge(1)


@dataclass(frozen=True)
class Buy(typed.Command[Shop, None]):
    how: str

    def apply(self, shop: Shop, at: Stamp) -> None:
        shop.orders += 1
        CALLS[self.how]()


@dataclass(frozen=True)
class Preview(typed.Query[Shop, None]):
    def answer(self, shop: Shop) -> None:
        charge(1)


def machine(**options: Any) -> typed.Machine[Shop]:
    return typed.Machine(Shop, Buy, Preview, check_determinism=False, **options)


def stamp(feature: int = FEATURE) -> Stamp:
    at = Stamp(1, 0, 1)
    at.feature = feature
    return at


@pytest.mark.parametrize("how", CALLS)
def test_command_that_calls_a_task_fails_before_the_task_runs(how: str) -> None:
    shop = machine()
    with pytest.raises(typed.StateError, match=r"task charge.*\.enqueue"):
        shop.apply(typed.request_bytes(Buy(how)), stamp())
    assert (charges, shop.state.orders) == ([], 0)


def test_timer_and_migration_that_call_a_task_fail_before_the_task_runs() -> None:
    shop = machine(version=2, migrate=lambda _shop, _at: charge_quietly())
    for call in (shop.pass_time, shop.migrate):
        with pytest.raises(typed.StateError, match=r"\.enqueue"):
            call(stamp().at_version(2))
    assert not charges


def test_command_of_an_earlier_feature_level_still_calls_the_task() -> None:
    shop = at_level(machine(), 9)
    shop.apply(typed.request_bytes(Buy("plain")), stamp(9))
    assert (charges, shop.state.orders) == ([1], 1)


def test_query_and_code_outside_a_machine_may_call_a_task() -> None:
    machine().query(typed.request_bytes(Preview()))
    charge(2)
    assert charges == [1, 2]
