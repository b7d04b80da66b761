"""A grid of lists is rebuilt with ``zip``."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    grid: list[list[int]] = field(default_factory=lambda: [[1, 2], [3, 4]])


@dataclass(frozen=True)
class Rotate(typed.Command[App, list[list[int]]]):
    def apply(self, state, at):
        state.grid[:] = map(list, zip(*reversed(state.grid), strict=True))
        return state.grid


machines = {"app": lambda: typed.Machine(App, Rotate)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Rotate()))

# Output:
# [[3, 1], [4, 2]]
