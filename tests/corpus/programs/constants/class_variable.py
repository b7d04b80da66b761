"""A class variable lists the allowed transitions."""

from dataclasses import dataclass
from typing import ClassVar

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    NEXT: ClassVar = {"new": ["paid"], "paid": ["sent"]}
    status: str = "new"


@dataclass(frozen=True)
class Move(typed.Command[App, str]):
    to: str

    def apply(self, state, at):
        if self.to not in state.NEXT[state.status]:
            raise paxos.CommandFailed("not yet")
        state.status = self.to
        return state.status


machines = {"app": lambda: typed.Machine(App, Move)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Move("sent"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Move("paid")))

# Output:
# not yet
# paid
