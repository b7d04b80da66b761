"""The main thread has a low precision for its own display code."""

import decimal
from dataclasses import dataclass
from decimal import Decimal

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    total: Decimal = Decimal("1000.00")


@dataclass(frozen=True)
class Add(typed.Command[App, Decimal]):
    amount: Decimal

    def apply(self, state, at):
        state.total += self.amount
        return state.total


decimal.getcontext().prec = 3

machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Add(Decimal("0.25"))))

# Wrong in: 0.10.0 1.0.0 1.1.0
# Output:
# 1000.25
