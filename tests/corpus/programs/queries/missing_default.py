"""A query reads a missing key of a ``defaultdict``."""

from collections import defaultdict
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    inbox: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))


@dataclass(frozen=True)
class Unread(typed.Query[App, int]):
    user: str

    def answer(self, state):
        return len(state.inbox[self.user])


@dataclass(frozen=True)
class Users(typed.Query[App, list[str]]):
    def answer(self, state):
        return list(state.inbox)


machines = {"app": lambda: typed.Machine(App, Unread, Users)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Unread("ann")))
    print(app.read(Users()))

# Output:
# 0
# []
