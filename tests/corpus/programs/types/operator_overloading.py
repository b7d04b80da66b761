"""A value object defines addition."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Money:
    cents: int = 0

    def __add__(self, other):
        return Money(self.cents + other.cents)


@dataclass
class App(typed.State):
    till: Money = field(default_factory=Money)


@dataclass(frozen=True)
class Sell(typed.Command[App, Money]):
    prices: tuple[Money, ...]

    def apply(self, state, at):
        state.till = sum(self.prices, state.till)
        return state.till


machines = {"app": lambda: typed.Machine(App, Sell)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Sell((Money(1), Money(2)))))

# Output:
# Money(cents=3)
