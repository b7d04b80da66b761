"""A loop over a new record's set combines bits."""

from dataclasses import dataclass

import paxos
from paxos import typed

BITS = {"read": 4, "write": 2}


@dataclass
class File:
    rights: frozenset[str]


@dataclass
class App(typed.State):
    mode: int = 0


@dataclass(frozen=True)
class Allow(typed.Command[App, int]):
    rights: list[str]

    def apply(self, state, at):
        for right in File(frozenset(self.rights)).rights:
            state.mode |= BITS[right]
        return state.mode


machines = {"app": lambda: typed.Machine(App, Allow)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Allow(["read", "write"])))

# Output:
# 6
