"""A shop whose orders enqueue tasks, and whose tasks change the state with idempotency keys."""

import ctypes
import os
import resource
import threading
import time
from dataclasses import dataclass, field
from functools import cache

import paxos
from paxos import typed
from paxos.tasks import current_task, task


@dataclass
class Shop(typed.State):
    shipments: dict[int, int] = field(default_factory=dict)  # by order


@dataclass(frozen=True)
class Order(typed.Command[Shop, int]):
    number: int
    is_valid: bool = True

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        ship.enqueue(self.number)
        if self.number in shop.shipments or not self.is_valid:
            raise paxos.CommandFailed("rejected")
        shop.shipments[self.number] = 0
        return len(shop.shipments)


@dataclass(frozen=True)
class Ship(typed.Command[Shop, None]):
    number: int

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        shop.shipments[self.number] += 1


@dataclass(frozen=True)
class Shipments(typed.Query[Shop, dict[int, int]]):
    def answer(self, shop: Shop) -> dict[int, int]:
        return shop.shipments


@cache
def connect() -> typed.BlockingClient:
    client = paxos.blocking.open_client(os.environ["PAXOS_CONFIG"], timeout=60)
    return typed.BlockingClient(client, "shop")


@task(attempts=4, backoff=0.1, timeout=60)
def ship(number: int) -> None:
    connect().submit(Ship(number), key=current_task().id)
    time.sleep(0.02)  # a kill now makes the task run again after its command


@task(attempts=2, backoff=0.1)
def misbehave(how: str) -> None:
    if how == "segfault":
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)
    while how == "gil":
        ctypes.PyDLL(None).pause()
    threading.Event().wait()


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Order, Ship, Shipments)
