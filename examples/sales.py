"""A state machine that counts the sales of many sites; see docs/edge/send.md."""

from dataclasses import dataclass, field
from datetime import datetime

import paxos
from paxos import typed


@dataclass
class Shop(typed.State):
    sold: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class RecordSale(typed.Command[Shop, int]):
    item: str
    sold_at: datetime  # at.now would be the time of the upload

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        if self.item == "piano":
            raise paxos.CommandFailed("we do not sell pianos")
        shop.sold[self.item] = shop.sold.get(self.item, 0) + 1
        return shop.sold[self.item]


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, RecordSale)
