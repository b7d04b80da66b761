"""``__post_init__`` converts a value only once."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Price:
    amount: int

    def __post_init__(self):
        self.amount *= 100


@dataclass
class App(typed.State):
    prices: list[Price] = field(default_factory=list)


@dataclass(frozen=True)
class Add(typed.Command[App, list[Price]]):
    price: Price

    def apply(self, state, at):
        state.prices.append(self.price)
        return state.prices


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Add(Price(1)))
    print(app.submit(Add(Price(2))))

# Output:
# [Price(amount=100), Price(amount=200)]
