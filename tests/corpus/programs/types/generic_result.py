"""A result is a generic record."""

from dataclasses import dataclass
from typing import Generic, TypeVar

import paxos
from paxos import typed

T = TypeVar("T")


@dataclass
class Reply(Generic[T]):
    data: T


@dataclass
class App(typed.State):
    big: int = 2**70


@dataclass(frozen=True)
class Get(typed.Query[App, Reply[int]]):
    def answer(self, state):
        return Reply(state.big)


machines = {"app": lambda: typed.Machine(App, Get)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Get()))

# Wrong in: 0.8.0
# Output:
# Reply(data=1180591620717411303424)
