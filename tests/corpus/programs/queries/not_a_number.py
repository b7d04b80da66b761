"""A query reads records that contain NaN."""

import math
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Sensor:
    readings: list[float]


@dataclass
class App(typed.State):
    sensors: dict[str, Sensor] = field(default_factory=lambda: {"a": Sensor([math.nan, 2.0])})


@dataclass(frozen=True)
class Gaps(typed.Query[App, int]):
    def answer(self, state):
        return sum(map(math.isnan, state.sensors["a"].readings))


machines = {"app": lambda: typed.Machine(App, Gaps)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Gaps()))

# Output:
# 1
