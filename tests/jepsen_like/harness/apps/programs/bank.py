"""A bank whose clients have four common bugs. Each function takes ``fixed``, which corrects one.

The code runs under asyncio and trio, through anyio.
"""

import contextlib
import random
from dataclasses import dataclass

import anyio

import paxos
from paxos import typed

UNAVAILABLE = (paxos.OutcomeUnknown, paxos.RequestRefused, paxos.LeaseLost, TimeoutError)


@dataclass
class Bank(typed.State):
    cents: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Bank, int]):
    cents: int
    checked: bool = False

    def apply(self, bank: Bank, at: paxos.Stamp) -> int:
        if self.checked and bank.cents + self.cents < 0:
            raise paxos.CommandFailed("no funds")
        bank.cents += self.cents
        return bank.cents


@dataclass(frozen=True)
class Balance(typed.Query[Bank, int]):
    def answer(self, bank: Bank) -> int:
        return bank.cents


def machine() -> typed.Machine[Bank]:
    return typed.Machine(Bank, Add, Balance)


@contextlib.asynccontextmanager
async def open_bank(**options):
    async with paxos.open_client(**options) as client:
        yield typed.Client(client, "bank")


async def pay(bank, cents, key, fixed):
    while True:
        with contextlib.suppress(*UNAVAILABLE):
            return await bank.submit(Add(cents), key=key if fixed else None)


async def withdraw(cents, fixed):
    async with open_bank() as bank:
        await anyio.sleep(random.uniform(0, 2))
        with contextlib.suppress(paxos.CommandFailed):
            if await bank.read(Balance()) >= cents:
                await bank.submit(Add(-cents, checked=fixed))


async def may_ship(bank, fixed):
    while True:
        with contextlib.suppress(*UNAVAILABLE):
            return await bank.read(Balance(), max_age=None if fixed else 30) > 0


async def issue_invoices(issued, fixed):
    async with paxos.open_client() as client:
        for _ in range(3):
            async with client.lock("invoices", seconds=2) as lock:
                number = ((await client.config.get("last")).value or 0) + 1
                await anyio.sleep(0.2)  # render the invoice
                guard = lock.guard if fixed else {}
                if await client.config.transaction(guard, put={"last": number}):
                    issued.append(number)
