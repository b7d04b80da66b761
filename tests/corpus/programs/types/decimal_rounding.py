"""A command rounds money in a local context."""

import decimal
from dataclasses import dataclass
from decimal import Decimal

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    total: Decimal = Decimal(0)


@dataclass(frozen=True)
class Charge(typed.Command[App, Decimal]):
    amount: Decimal

    def apply(self, state, at):
        with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
            state.total += self.amount.quantize(Decimal("0.01"))
        return state.total


machines = {"app": lambda: typed.Machine(App, Charge)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Charge(Decimal("0.125"))))

# Output:
# 0.13
