"""A stored set hands out its items in sorted order."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    free: set[str] = field(default_factory=lambda: set("qwertyuiop"))


@dataclass(frozen=True)
class Take(typed.Command[App, str]):
    def apply(self, state, at):
        return state.free.pop() + state.free.pop()


machines = {"app": lambda: typed.Machine(App, Take)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Take()))
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Take()))

# Wrong in: 0.8.0
# Output:
# ei
# op
