"""A partial ``TypedDict`` patches another."""

from dataclasses import dataclass, field
from typing import TypedDict

import paxos
from paxos import typed


class Profile(TypedDict, total=False):
    age: int
    name: str


@dataclass
class App(typed.State):
    profile: Profile = field(default_factory=lambda: {"age": 7})


@dataclass(frozen=True)
class Patch(typed.Command[App, Profile]):
    changes: Profile

    def apply(self, state, at):
        state.profile.update(self.changes)
        return state.profile


machines = {"app": lambda: typed.Machine(App, Patch)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Patch({"name": "ann"})))

# Wrong in: 0.8.0
# Output:
# {'age': 7, 'name': 'ann'}
