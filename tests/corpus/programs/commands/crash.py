"""A crashed command is a ``RequestFailed``, and changes nothing."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    calls: int = 0


@dataclass(frozen=True)
class Divide(typed.Command[App, int]):
    by: int

    def apply(self, state, at):
        state.calls += 1
        return state.calls // self.by


machines = {"app": lambda: typed.Machine(App, Divide)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Divide(0))
    except paxos.RequestFailed as error:
        print("ZeroDivisionError" in error.reason)
    print(app.submit(Divide(1)))

# Output:
# True
# 1
