"""Two dictionary fields trade places."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    blue: dict[str, int] = field(default_factory=lambda: {"v": 1})
    green: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Swap(typed.Command[App, dict[str, int]]):
    def apply(self, state, at):
        state.blue, state.green = state.green, state.blue
        return dict(state.green)


machines = {"app": lambda: typed.Machine(App, Swap)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Swap()))
    print(app.submit(Swap()))

# Output:
# {'v': 1}
# {}
