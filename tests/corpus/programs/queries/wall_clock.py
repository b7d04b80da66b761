"""A query may read the clock."""

from dataclasses import dataclass
from datetime import date

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    expires: date = date(2001, 1, 1)


@dataclass(frozen=True)
class IsExpired(typed.Query[App, bool]):
    def answer(self, state):
        return state.expires < date.today()


machines = {"app": lambda: typed.Machine(App, IsExpired)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(IsExpired()))

# Output:
# True
