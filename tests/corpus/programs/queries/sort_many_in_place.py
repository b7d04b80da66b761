"""A report sorts 24 stored lists in place, which is discarded."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    hours: dict[int, list[int]] = field(default_factory=lambda: {h: [9, 1, 5] for h in range(24)})


@dataclass(frozen=True)
class Medians(typed.Query[App, int]):
    def answer(self, state):
        total = 0
        for samples in state.hours.values():
            samples.sort()
            total += samples[1]
        return total


@dataclass(frozen=True)
class First(typed.Query[App, list[int]]):
    def answer(self, state):
        return state.hours[0]


machines = {"app": lambda: typed.Machine(App, Medians, First)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Medians()))
    print(app.read(First()))

# Wrong in: 0.8.0 0.10.0
# Output:
# 120
# [9, 1, 5]
