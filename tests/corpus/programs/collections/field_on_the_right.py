"""A field is on the right side of ``+=``."""

import json
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    today: list[int] = field(default_factory=lambda: [1, 2])
    history: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Close(typed.Command[App, str]):
    def apply(self, state, at):
        state.history += state.today
        state.today.clear()
        return json.dumps([state.history, state.today])


machines = {"app": lambda: typed.Machine(App, Close)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Close()))

# Output:
# [[1, 2], []]
