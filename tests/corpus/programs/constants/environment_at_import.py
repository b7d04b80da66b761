"""A limit is read from the environment once."""

import os
from dataclasses import dataclass

import paxos
from paxos import typed

LIMIT = int(os.environ.get("SHOP_LIMIT", "3"))


@dataclass
class App(typed.State):
    stock: int = 0


@dataclass(frozen=True)
class Restock(typed.Command[App, int]):
    count: int

    def apply(self, state, at):
        state.stock = min(LIMIT, state.stock + self.count)
        return state.stock


machines = {"app": lambda: typed.Machine(App, Restock)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Restock(7)))

# Output:
# 3
