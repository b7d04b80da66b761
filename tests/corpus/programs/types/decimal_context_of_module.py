"""The module sets the rounding of its commands."""

import decimal
from dataclasses import dataclass
from decimal import Decimal

import paxos
from paxos import typed

decimal.getcontext().rounding = decimal.ROUND_HALF_UP


@dataclass
class App(typed.State):
    price: Decimal = Decimal("2.5")


@dataclass(frozen=True)
class Round(typed.Command[App, Decimal]):
    def apply(self, state, at):
        return state.price.quantize(Decimal(1))


machines = {"app": lambda: typed.Machine(App, Round)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Round()))

# Wrong in: 0.8.0 0.9.0
# Output:
# 3
