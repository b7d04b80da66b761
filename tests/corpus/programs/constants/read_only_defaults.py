"""Stored options override a read-only mapping."""

from collections import ChainMap
from dataclasses import dataclass, field
from types import MappingProxyType

import paxos
from paxos import typed

DEFAULTS = MappingProxyType({"size": 10, "depth": 2})


@dataclass
class App(typed.State):
    options: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Set(typed.Command[App, dict[str, int]]):
    name: str
    value: int

    def apply(self, state, at):
        options = ChainMap(state.options, DEFAULTS)
        options[self.name] = self.value
        return dict(options)


machines = {"app": lambda: typed.Machine(App, Set)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Set("depth", 3)))

# Output:
# {'size': 10, 'depth': 3}
