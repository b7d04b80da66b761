"""A query reads a cached property of many records."""

import functools
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Order:
    prices: tuple[int, ...]

    @functools.cached_property
    def total(self):
        return sum(self.prices)


@dataclass
class App(typed.State):
    orders: dict[int, Order] = field(default_factory=lambda: {n: Order((n, 1)) for n in range(20)})


@dataclass(frozen=True)
class Revenue(typed.Query[App, int]):
    def answer(self, state):
        return sum(order.total for order in state.orders.values())


machines = {"app": lambda: typed.Machine(App, Revenue)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Revenue()))

# Output:
# 210
