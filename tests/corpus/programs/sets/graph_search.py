"""A breadth-first search marks nodes in a local set."""

from collections import deque
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    links: dict[str, list[str]] = field(default_factory=lambda: {"a": ["b"], "b": ["a"]})


@dataclass(frozen=True)
class Link(typed.Command[App, list[str]]):
    source: str
    target: str

    def apply(self, state, at):
        state.links.setdefault(self.source, []).append(self.target)
        seen, pending = set(), deque([self.source])
        while pending:
            if (name := pending.popleft()) not in seen:
                seen.add(name)
                pending.extend(state.links.get(name, ()))
        return sorted(seen)


machines = {"app": lambda: typed.Machine(App, Link)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Link("b", "c")))

# Output:
# ['a', 'b', 'c']
