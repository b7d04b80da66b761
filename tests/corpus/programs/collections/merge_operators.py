"""Dictionaries are merged with operators and unpacking."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    labels: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Merge(typed.Command[App, dict[str, int]]):
    more: dict[str, int]

    def apply(self, state, at):
        state.labels |= self.more
        return {"z": 0} | state.labels | {**state.labels, "a": 9}


machines = {"app": lambda: typed.Machine(App, Merge)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Merge({"b": 2, "a": 1})))

# Output:
# {'z': 0, 'b': 2, 'a': 9}
