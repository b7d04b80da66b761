"""A program that sets a ``decimal`` context and changes a constant, for any release from 0.9.0 on.

Usage: till.py DIRECTORY URL trio|blocking [upgrade]. It prints every tax that each machine holds.
"""

import decimal
import json
import sys
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal

import trio

import paxos
from paxos import typed
from paxos.core.config import ALPHA, FEATURE

EMPTY: list[str] = []


@dataclass
class PlainTill:
    taxes: list[str] = field(default_factory=list)


@dataclass
class Till(PlainTill, typed.State):
    pass


@dataclass(frozen=True)
class Sell(typed.Command[PlainTill, list[str]]):
    def apply(self, till, at):
        till.taxes.append(str(Decimal("0.125").quantize(Decimal("0.01"))))
        return till.taxes + EMPTY


@dataclass(frozen=True)
class Spoil(typed.Command[PlainTill, None]):
    def apply(self, till, at):
        items = EMPTY
        items.append("spoiled")
        raise paxos.CommandFailed("no")


MACHINES = {
    "state": lambda: typed.Machine(Till, Sell, Spoil),
    "plain": lambda: typed.Machine(PlainTill, Sell),
}


async def sell(url: str, should_upgrade: bool) -> None:
    async with paxos.open_client(url) as client:
        tills = [typed.Client(client, name) for name in MACHINES]
        if FEATURE == 10:  # whose rule undoes this, also in a replay
            with suppress(paxos.CommandFailed):
                await tills[0].submit(Spoil())
        if should_upgrade:
            latest = (await client.latest_configuration()).configuration
            await client.reconfigure(replace(latest, version=latest.version + 1, feature=FEATURE))
            for _ in range(ALPHA):  # the change is in force after that many slots
                await tills[0].submit(Sell())
            await client.take_snapshot()
        print(json.dumps([await each.submit(Sell()) for each in tills]))


async def main(directory: str, url: str, hosting: str, upgrade: str = "") -> None:
    options = {"data": directory, "url": url, "peers": [], "machines": MACHINES}
    if hosting == "trio":
        async with paxos.open_node(**options):
            await sell(url, bool(upgrade))
    else:
        with await trio.to_thread.run_sync(lambda: paxos.blocking.open_node(**options)):
            await sell(url, bool(upgrade))


if __name__ == "__main__":
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    trio.run(main, *sys.argv[1:])
