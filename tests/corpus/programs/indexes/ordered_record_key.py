"""An index sorts records as their class does."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True, order=True)
class Month:
    year: int
    month: int


@dataclass
class App(typed.State):
    bills: dict[Month, str] = field(default_factory=dict)
    by_payer = typed.Index("bills")


@dataclass(frozen=True)
class Add(typed.Command[App, list[int]]):
    period: Month

    def apply(self, state, at):
        state.bills[self.period] = "ann"
        return [period.year for period in state.by_payer.find_keys("ann")]


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Add(Month(2024, 1)))
    print(app.submit(Add(Month(2023, 12))))

# Wrong in: 0.8.0 0.9.0
# Output:
# [2023, 2024]
