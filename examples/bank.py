from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Bank(typed.State):  # the state, the same on every replica
    money: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Deposit(typed.Command[Bank, int]):  # changes a Bank, returns an int
    account: str
    amount: int

    def apply(self, bank: Bank, at: paxos.Stamp) -> int:
        if self.amount < 1:
            raise paxos.CommandFailed("the amount must be positive")
        bank.money[self.account] = bank.money.get(self.account, 0) + self.amount
        return bank.money[self.account]


@dataclass(frozen=True)
class Balance(typed.Query[Bank, int | None]):
    account: str

    def answer(self, bank: Bank) -> int | None:
        return bank.money.get(self.account)


def machine() -> typed.Machine[Bank]:
    return typed.Machine(Bank, Deposit, Balance)


if __name__ == "__main__":
    with paxos.blocking.open_local({"bank": machine}, replicas=3) as client:
        bank = typed.BlockingClient(client, "bank")
        print(bank.submit(Deposit("ann", 42)))  # 42, replicated to a quorum
        print(bank.read(Balance("bob")))  # None
