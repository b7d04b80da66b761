"""A ``deque`` keeps its maximum length across a snapshot."""

from collections import deque
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    last: deque[int] = field(default_factory=lambda: deque(maxlen=2))


@dataclass(frozen=True)
class Log(typed.Command[App, list[int]]):
    values: list[int]

    def apply(self, state, at):
        state.last.extend(self.values)
        return list(state.last)


machines = {"app": lambda: typed.Machine(App, Log)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Log([1, 2, 3])))
    node.client.take_snapshot()
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Log([4])))

# Output:
# [2, 3]
# [3, 4]
