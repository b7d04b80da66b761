"""``max`` picks from a local set by a unique rank."""

from dataclasses import dataclass

import paxos
from paxos import typed

RANK = {"viewer": 1, "admin": 3}


@dataclass
class App(typed.State):
    role: str = "viewer"


@dataclass(frozen=True)
class Promote(typed.Command[App, str]):
    role: str

    def apply(self, state, at):
        state.role = max({state.role, self.role}, key=RANK.get)
        return state.role


machines = {"app": lambda: typed.Machine(App, Promote)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Promote("admin")))

# Wrong in: 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# admin
