"""Set operators compare followers with a new list."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    followers: set[str] = field(default_factory=lambda: {"ann", "bob"})


@dataclass(frozen=True)
class Sync(typed.Command[App, list[list[str]]]):
    now: frozenset[str]

    def apply(self, state, at):
        changes = [sorted(self.now - state.followers), sorted(state.followers - self.now)]
        state.followers &= self.now
        state.followers |= self.now
        return changes


machines = {"app": lambda: typed.Machine(App, Sync)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Sync(frozenset({"bob", "eve"}))))

# Wrong in: 0.8.0
# Output:
# [['eve'], ['ann']]
