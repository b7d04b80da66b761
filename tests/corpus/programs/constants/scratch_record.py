"""A rejected command changed a constant whose class the state does not hold."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class Quote:
    surcharge: int = 0


STANDARD = Quote()


@dataclass
class App(typed.State):
    revenue: int = 0


@dataclass(frozen=True)
class Ship(typed.Command[App, int]):
    overrides: dict[str, int]

    def apply(self, state, at):
        quote = STANDARD
        vars(quote).update(self.overrides)
        if quote.surcharge < 0:
            raise paxos.CommandFailed("negative")
        state.revenue += 5 + quote.surcharge
        return state.revenue


machines = {"app": lambda: typed.Machine(App, Ship)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Ship({"surcharge": -1}))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Ship({})))

# Wrong in: 0.8.0 0.10.0 1.0.0 1.1.0
# Output:
# negative
# 5
