"""The state gains a field in a version without a migration."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    visits: int = 0


@dataclass(frozen=True)
class OldVisit(typed.Command[OldApp, int], name="Visit"):
    def apply(self, state, at):
        state.visits += 1
        return state.visits


machines = {"app": lambda: typed.Machine(OldApp, OldVisit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldVisit())


@dataclass
class App(typed.State):
    visits: int = 0
    note: str = ""


@dataclass(frozen=True)
class Visit(typed.Command[App, int]):
    def apply(self, state, at):
        state.visits += 1
        return state.visits


machines = {"app": lambda: typed.Machine(App, Visit, version=2)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Visit()))

# Output:
# 2
