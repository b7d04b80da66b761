"""A list is extended from a generator that reads it."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    seen: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class See(typed.Command[App, list[str]]):
    names: list[str]

    def apply(self, state, at):
        state.seen.extend(name for name in self.names if name not in state.seen)
        return list(state.seen)


machines = {"app": lambda: typed.Machine(App, See)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(See(["a", "b", "a"])))

# Output:
# ['a', 'b']
