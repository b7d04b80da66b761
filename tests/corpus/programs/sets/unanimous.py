"""A command pops a local set that has one item."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    currency: str = ""


@dataclass(frozen=True)
class Settle(typed.Command[App, str]):
    currencies: list[str]

    def apply(self, state, at):
        distinct = set(self.currencies)
        if len(distinct) != 1:
            raise paxos.CommandFailed("mixed currencies")
        state.currency = distinct.pop()
        return state.currency


machines = {"app": lambda: typed.Machine(App, Settle)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Settle(["EUR", "EUR"])))

# Wrong in: 0.8.0
# Output:
# EUR
