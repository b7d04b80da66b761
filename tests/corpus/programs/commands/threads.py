"""Threads share one blocking client."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    last: int = 0


@dataclass(frozen=True)
class Next(typed.Command[App, int]):
    def apply(self, state, at):
        state.last += 1
        return state.last


machines = {"app": lambda: typed.Machine(App, Next)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    with ThreadPoolExecutor(3) as pool:
        print(sorted(pool.map(app.submit, [Next()] * 5)))

# Output:
# [1, 2, 3, 4, 5]
