"""A cursor continues after a restart."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    scores: dict[str, int] = field(default_factory=lambda: {"a": 3, "b": 1, "c": 2})
    by_score = typed.Index("scores")


@dataclass(frozen=True)
class Best(typed.Query[App, typed.Page[int]]):
    after: str | None = None

    def answer(self, state):
        return state.by_score.page(limit=2, after=self.after, reverse=True)


machines = {"app": lambda: typed.Machine(App, Best)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    first = app.read(Best())
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(*first.items, *app.read(Best(first.next)).items)

# Wrong in: 0.8.0
# Output:
# 3 2 1
