"""Development mode keeps the state when a command changes."""

import os
from dataclasses import dataclass, field

import paxos
from paxos import typed

os.environ["PAXOS_DEV"] = "1"
PRICE = 900


@dataclass
class App(typed.State):
    sales: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Sell(typed.Command[App, list[int]]):
    def apply(self, state, at):
        state.sales.append(PRICE)
        return state.sales


machines = {"app": lambda: typed.Machine(App, Sell)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Sell())
PRICE = 950
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Sell()))

# Wrong in: 0.8.0 0.9.0
# Output:
# [900, 950]
