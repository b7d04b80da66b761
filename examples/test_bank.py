from collections.abc import Iterable

from hypothesis import strategies as st

import paxos
from jepsen_like.harness import cluster_test


class Bank:
    def __init__(self) -> None:
        self.money: dict[str, int] = {"ann": 10, "bob": 10}

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        payer, payee, amount = command.decode().split()
        left, more = self.money[payer] - int(amount), self.money[payee] + int(amount)
        if left < 0:
            raise paxos.CommandFailed(f"{payer} has not enough")
        if payer != payee:
            self.money[payer], self.money[payee] = left, more
        return b"paid"

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.money[query.decode()]

    def snapshot(self) -> Iterable[bytes]:
        return ["{ann} {bob}".format(**self.money).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.money = dict(zip(("ann", "bob"), map(int, b"".join(chunks).split()), strict=True))


def money_is_neither_made_nor_lost(bank: Bank) -> None:
    assert sum(bank.money.values()) == 20


names = st.sampled_from(["ann", "bob"])
test_bank = cluster_test(
    Bank,
    commands=st.builds("{} {} {}".format, names, names, st.integers(1, 9)).map(str.encode),
    queries=names.map(str.encode),
    invariant=money_is_neither_made_nor_lost,
)
