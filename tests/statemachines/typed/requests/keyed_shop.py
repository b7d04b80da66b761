"""A machine and helpers for the tests of idempotency keys."""

from dataclasses import dataclass, make_dataclass

from paxos import Stamp, typed
from paxos.core.config import FEATURE
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.requests.idempotency import (
    KeyedCommand,
    make_key_wrapper,
)
from statemachines.typed.rules import Rules
from statemachines.typed.values.encoding import from_bytes
from tests.upgrade.old_schemas import at_level


@dataclass
class Shop(typed.State):
    orders: int = 0


def release(record_name, *new_fields, level=FEATURE):
    """Return a machine, and a function that builds its command."""
    item = make_dataclass(record_name, [("sku", str), *new_fields], frozen=True)

    @dataclass(frozen=True)
    class Buy(typed.Command[Shop, int]):
        lines: list[item]

        def apply(self, shop, at):
            shop.orders += 1
            return shop.orders

    machine = typed.Machine(Shop, Buy)
    at_level(machine, level)
    return machine, lambda sku="lamp": Buy([item(sku)])


def submit(machine, command, key="k", caller="", time=1):
    at = Stamp(1, 0, time)
    at.caller, at.feature = caller, FEATURE
    keyed = make_key_wrapper(command, key, 1)(encode(command, Encoding.EXACT))
    return from_bytes(machine.apply(keyed, at))


def use_key(table, key, time, ttl_us, rules=Rules, result=b""):
    keyed = KeyedCommand(key, bytes(16), ttl_us, b"")
    rules.apply_once(table, keyed, b"", Stamp(1, 0, time), lambda *_: result)
