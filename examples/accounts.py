"""Accounts with two accidents to undo; see docs/operate/backup.md.

It uses the cluster in ``PAXOS_PEERS``, which must serve ``--machine bank=accounts:machine``.
Without that variable, it uses one in memory.
"""

import os
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Bank(typed.State):
    money: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Add(typed.Command[Bank, int]):
    account: str
    amount: int

    def apply(self, bank: Bank, at: paxos.Stamp) -> int:
        # The bug: nothing stops an overdraft.
        bank.money[self.account] = bank.money.get(self.account, 0) + self.amount
        return bank.money[self.account]


@dataclass(frozen=True)
class Delete(typed.Command[Bank, int]):
    account: str

    def apply(self, bank: Bank, at: paxos.Stamp) -> int:
        return bank.money.pop(self.account, 0)


def machine() -> typed.Machine[Bank]:
    return typed.Machine(Bank, Add, Delete)


if __name__ == "__main__":
    peers = os.environ.get("PAXOS_PEERS")
    with (
        paxos.blocking.open_client(peers.split(","), timeout=60)
        if peers
        else paxos.blocking.open_local({"bank": machine})
    ) as client:
        bank = typed.BlockingClient(client, "bank")
        for command in (Add("ann", 42), Add("bob", 5), Add("bob", -8), Add("bob", 10)):
            bank.submit(command)
        bank.submit(Delete("ann"))
