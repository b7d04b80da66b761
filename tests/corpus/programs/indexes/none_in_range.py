"""A range leaves out records without a value."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Todo:
    owner: str
    day: int | None


@dataclass
class App(typed.State):
    todos: dict[int, Todo] = field(
        default_factory=lambda: {1: Todo("ann", None), 2: Todo("ann", 3)}
    )
    by_day = typed.Index("todos", "owner", "day")


@dataclass(frozen=True)
class Overdue(typed.Query[App, list[int]]):
    def answer(self, state):
        return [key for key, _ in state.by_day.scan(prefix=("ann",), stop=("ann", 5))]


machines = {"app": lambda: typed.Machine(App, Overdue)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Overdue()))

# Wrong in: 0.8.0 0.9.0
# Output:
# [2]
