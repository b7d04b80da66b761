"""A command sets a path in a JSON document."""

import functools
from dataclasses import dataclass, field
from typing import Any

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    document: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Set(typed.Command[App, dict[str, Any]]):
    path: str
    value: Any

    def apply(self, state, at):
        *parents, last = self.path.split(".")
        parent = functools.reduce(
            lambda part, key: part.setdefault(key, {}), parents, state.document
        )
        parent[last] = self.value
        return state.document


machines = {"app": lambda: typed.Machine(App, Set)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Set("a.b", [1, None])))

# Wrong in: 0.8.0
# Output:
# {'a': {'b': [1, None]}}
