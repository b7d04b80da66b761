"""A retry after a restart gets the first result."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    orders: int = 0


@dataclass(frozen=True)
class Order(typed.Command[App, int]):
    def apply(self, state, at):
        state.orders += 1
        return state.orders


machines = {"app": lambda: typed.Machine(App, Order)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Order(), key="a"))
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Order(), key="b"))
    print(app.submit(Order(), key="a"))

# Output:
# 1
# 2
# 1
