"""A command's field is renamed, and another added, without a version."""

from dataclasses import dataclass
from typing import Annotated

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    total: int = 0


@dataclass(frozen=True)
class OldAdd(typed.Command[OldApp, int], name="Add"):
    n: int

    def apply(self, state, at):
        state.total += self.n
        return state.total


machines = {"app": lambda: typed.Machine(OldApp, OldAdd)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldAdd(1))


@dataclass
class App(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[App, int]):
    amount: Annotated[int, typed.field(name="n")]
    times: int = 1

    def apply(self, state, at):
        state.total += self.amount * self.times
        return state.total


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Add(2)))

# Output:
# 3
