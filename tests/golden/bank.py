"""A typed state machine in three versions, for the clusters that 0.6.0 and later recorded.

The recorded logs and snapshots depend on this code, so its behavior must not change. Version 2
branches on ``at.version``, and version 3 migrates to another state class.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from decimal import Decimal

import paxos
from paxos import typed

DAY_US = 86_400 * 10**6


class NoFunds(paxos.CommandFailed):
    pass


@dataclass
class Bank:
    money: dict[str, int] = field(default_factory=dict)
    fees: int = 0


@dataclass(frozen=True)
class Deposit(typed.Command[Bank, int]):
    account: str
    amount: int = 60

    def apply(self, bank: Bank, at: paxos.Stamp) -> int:
        fee = 1 if at.version >= 2 else 0
        bank.fees += fee  # a plain dataclass keeps this change even if the command is rejected
        if self.amount <= fee:
            raise NoFunds("the deposit does not cover the fee")
        bank.money[self.account] = bank.money.get(self.account, 0) + self.amount - fee
        return bank.money[self.account]


@dataclass(frozen=True)
class Statement(typed.Query[Bank, str]):
    def answer(self, bank: Bank) -> str:
        return repr(bank)


def version_1() -> typed.Machine[Bank]:
    return typed.Machine(Bank, Deposit, Statement)


def version_2() -> typed.Machine[Bank]:
    return typed.Machine(Bank, Deposit, Statement, version=2)


@dataclass(frozen=True)
class Account:
    balance: Decimal = Decimal(0)
    note: str | None = None


@dataclass
class Accounts:
    accounts: dict[str, Account] = field(default_factory=dict)
    holds: list[int] = field(default_factory=list)
    released: int = 0

    def due(self) -> int | None:
        return min(self.holds, default=None)

    def pass_time(self, at: paxos.Stamp) -> None:
        self.released += sum(until <= at.time for until in self.holds)
        self.holds[:] = [until for until in self.holds if until > at.time]


@dataclass(frozen=True)
class Credit(typed.Command[Accounts, int], name="Deposit"):
    account: str
    amount: int = 60

    def apply(self, bank: Accounts, at: paxos.Stamp) -> int:
        if self.amount <= 0:
            raise NoFunds("deposit a positive amount")
        old = bank.accounts.get(self.account, Account())
        bank.accounts[self.account] = Account(old.balance + self.amount, old.note)
        bank.holds += [at.time + 1, at.time + DAY_US]
        return int(bank.accounts[self.account].balance)


@dataclass(frozen=True)
class Balances(typed.Query[Accounts, str], name="Statement"):
    def answer(self, bank: Accounts) -> str:
        return repr(bank)


def to_accounts(old: Bank, at: paxos.Stamp) -> Accounts:
    accounts = {name: Account(Decimal(money), "migrated") for name, money in old.money.items()}
    return Accounts({**accounts, "fees": Account(Decimal(old.fees))})


def version_3() -> typed.Machine[Accounts]:
    return typed.Machine(
        Accounts, Credit, Balances, version=3, previous=version_2(), migrate=to_accounts
    )
