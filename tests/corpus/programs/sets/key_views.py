"""Dictionary keys are used as sets."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    stock: dict[str, int] = field(default_factory=lambda: {"egg": 2})


@dataclass(frozen=True)
class Cook(typed.Command[App, list[str]]):
    needed: dict[str, int]

    def apply(self, state, at):
        return sorted(self.needed.keys() - state.stock.keys())


machines = {"app": lambda: typed.Machine(App, Cook)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Cook({"milk": 1, "egg": 1, "flour": 1})))

# Output:
# ['flour', 'milk']
