"""A loop over a set difference deletes keys."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    hosts: dict[str, int] = field(default_factory=lambda: {"a": 1, "b": 2, "c": 3})


@dataclass(frozen=True)
class Keep(typed.Command[App, list[str]]):
    names: list[str]

    def apply(self, state, at):
        for name in set(state.hosts) - set(self.names):
            del state.hosts[name]
        return list(state.hosts)


machines = {"app": lambda: typed.Machine(App, Keep)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Keep(["b"])))

# Output:
# ['b']
