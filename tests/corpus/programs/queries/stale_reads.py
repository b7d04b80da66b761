"""Reads accept an older answer."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    motto: str = "hello"


@dataclass(frozen=True)
class Motto(typed.Query[App, str]):
    def answer(self, state):
        return state.motto


machines = {"app": lambda: typed.Machine(App, Motto)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Motto()))
    print(app.read(Motto(), level="local"))
    print(app.read(Motto(), max_age=60))

# Output:
# hello
# hello
# hello
