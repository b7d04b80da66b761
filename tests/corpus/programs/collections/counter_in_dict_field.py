"""A ``Counter`` is assigned to a ``dict`` field."""

from collections import Counter
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    letters: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Count(typed.Command[App, int]):
    text: str

    def apply(self, state, at):
        state.letters = Counter(self.text)
        return state.letters["a"]


machines = {"app": typed.Machine(App, Count)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Count("banana")))

# Wrong in: 0.8.0 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# 3
