"""The program changes its own settings between commands."""

from dataclasses import dataclass

import paxos
from paxos import typed

SETTINGS = {"limit": 5, "banner": "hello"}


@dataclass
class App(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Spend(typed.Command[App, int]):
    amount: int

    def apply(self, state, at):
        settings = SETTINGS
        if self.amount > settings["limit"]:
            raise paxos.CommandFailed("too much")
        state.total += self.amount
        return state.total


machines = {"app": lambda: typed.Machine(App, Spend)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Spend(1)))
    SETTINGS["banner"] = "sale"
    try:
        app.submit(Spend(9))
    except paxos.CommandFailed as error:
        print(error)
    print(SETTINGS["banner"])

# Wrong in: 0.9.0
# Output:
# 1
# too much
# sale
