"""An auction, whose commands tell the store of a ``State`` from that of level 8."""

from dataclasses import dataclass, field

import pydantic

from paxos import Stamp, typed

AT = Stamp(1, 0, 0)


class User(pydantic.BaseModel):
    is_admin: bool = False
    tags: list[str] = []


@dataclass(frozen=True)
class Bid:
    cents: int


@dataclass
class Auction(typed.State):
    bids: list[Bid] = field(default_factory=list)


@dataclass(frozen=True)
class Award(typed.Command[Auction, int]):
    def apply(self, state, at):
        state.bids.append(Bid(1))
        best = state.bids[-1]
        state.bids = [each for each in state.bids if each is not best]
        return len(state.bids)


def auction():
    return typed.Machine(Auction, Award)


@dataclass(frozen=True)
class Recurse(typed.Command[Auction, int]):
    def apply(self, state, at):
        def depth():
            try:
                return depth() + 1
            except RecursionError:
                return 0

        return depth()


@dataclass(frozen=True)
class Patch(typed.Command[Auction, tuple[list[str], User]]):
    change: User

    def apply(self, state, at):
        return sorted(self.change.model_fields_set), self.change
