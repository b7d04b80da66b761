"""A slow report counts its own calls."""

import time
from dataclasses import dataclass, field

import paxos
from paxos import typed

CALLS = []


@dataclass
class App(typed.State):
    rows: dict[int, int] = field(default_factory=lambda: dict.fromkeys(range(300), 1))


@dataclass(frozen=True)
class Report(typed.Query[App, None]):
    def answer(self, state):
        CALLS.append("report")
        for _ in state.rows.values():
            time.sleep(0.002)


machines = {"app": lambda: typed.Machine(App, Report)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.read(Report())
    print(CALLS)

# Wrong in: 0.9.0
# Output:
# ['report']
