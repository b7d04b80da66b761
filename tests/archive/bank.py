"""A bank with a bug, which allows an overdraft, and careless edits of it."""

from __future__ import annotations

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Bank(typed.State):
    money: dict[str, int] = field(default_factory=dict)
    count: int = 0


def _add_class(edit: str):
    @dataclass(frozen=True)
    class Add(typed.Command[Bank, int]):
        __qualname__ = "Add"
        account: str
        amount: int

        def apply(self, bank: Bank, at: paxos.Stamp) -> int:
            if not self.amount:
                raise paxos.CommandFailed("the amount is zero")
            bank.money[self.account] = bank.money.get(self.account, 0) + self.amount
            bank.count += 2 if edit == "state" else 1
            return bank.money[self.account] + (edit == "result")

    return Add


Add = _add_class("")


@dataclass(frozen=True)
class Read(typed.Query[Bank, dict[str, int]]):
    def answer(self, bank: Bank) -> dict[str, int]:
        return dict(bank.money)


def machine(edit: str = "", **versions) -> typed.Machine[Bank]:
    return typed.Machine(Bank, _add_class(edit) if edit else Add, Read, **versions)


def wrong_result() -> typed.Machine[Bank]:
    return machine("result")


def wrong_state() -> typed.Machine[Bank]:
    return machine("state")


def _to_cents(bank: Bank, at: paxos.Stamp) -> None:
    for account in list(bank.money):
        bank.money[account] *= 100


def both_versions() -> typed.Machine[Bank]:
    return machine(version=2, previous=machine(), migrate=_to_cents)


def only_version_2() -> typed.Machine[Bank]:
    return machine(version=2, oldest_version=2)
