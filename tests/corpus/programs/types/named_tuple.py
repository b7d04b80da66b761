"""A ``NamedTuple`` is changed with ``_replace``."""

from dataclasses import dataclass, field
from typing import NamedTuple

import paxos
from paxos import typed


class Point(NamedTuple):
    x: int = 0
    y: int = 0


@dataclass
class App(typed.State):
    position: Point = field(default_factory=Point)


@dataclass(frozen=True)
class Up(typed.Command[App, Point]):
    def apply(self, state, at):
        state.position = state.position._replace(y=state.position[1] + 1)
        return state.position


machines = {"app": lambda: typed.Machine(App, Up)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Up()))

# Output:
# Point(x=0, y=1)
