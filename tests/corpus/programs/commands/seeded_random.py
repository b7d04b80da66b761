"""A command shuffles with a generator that its caller has seeded."""

import random
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    deck: list[int] = field(default_factory=lambda: [1, 2, 3, 4, 5])


@dataclass(frozen=True)
class Shuffle(typed.Command[App, list[int]]):
    seed: int

    def apply(self, state, at):
        random.Random(self.seed).shuffle(state.deck)
        return list(state.deck)


machines = {"app": lambda: typed.Machine(App, Shuffle)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Shuffle(42)))

# Output:
# [4, 2, 3, 5, 1]
