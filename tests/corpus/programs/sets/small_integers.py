"""Small integers are deduplicated with ``list(set(...))``, and sorted later."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    floors: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Call(typed.Command[App, list[int]]):
    floors: list[int]

    def apply(self, state, at):
        floors = list(set(self.floors))
        floors.sort()
        state.floors = floors
        return floors


machines = {"app": lambda: typed.Machine(App, Call)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Call([3, 1, 3])))

# Wrong in: 0.8.0
# Output:
# [1, 3]
