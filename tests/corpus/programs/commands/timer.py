"""A timer ends a reservation."""

import time
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    until: int | None = None

    def due(self):
        return self.until

    def pass_time(self, at):
        self.until = None


@dataclass(frozen=True)
class Reserve(typed.Command[App, None]):
    def apply(self, state, at):
        state.until = at.time + 1000


@dataclass(frozen=True)
class IsFree(typed.Query[App, bool]):
    def answer(self, state):
        return state.until is None


machines = {"app": lambda: typed.Machine(App, Reserve, IsFree)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Reserve())
    while not app.read(IsFree()):
        time.sleep(0.01)
    print("expired")

# Output:
# expired
