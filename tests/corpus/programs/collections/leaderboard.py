"""``bisect`` and a slice keep the best scores."""

import bisect
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    best: list[int] = field(default_factory=lambda: [10, 30, 50])


@dataclass(frozen=True)
class Score(typed.Command[App, list[int]]):
    points: int

    def apply(self, state, at):
        bisect.insort(state.best, self.points)
        del state.best[:-3]
        return state.best[::-1]


machines = {"app": lambda: typed.Machine(App, Score)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Score(40)))

# Output:
# [50, 40, 30]
