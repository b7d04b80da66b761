"""One command applies a list of others."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[App, int]):
    amount: int

    def apply(self, state, at):
        state.total += self.amount
        return state.total


@dataclass(frozen=True)
class Batch(typed.Command[App, list[int]]):
    steps: list[Add]

    def apply(self, state, at):
        return [step.apply(state, at) for step in self.steps]


machines = {"app": lambda: typed.Machine(App, Add, Batch)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Batch([Add(1), Add(2)])))

# Output:
# [1, 3]
