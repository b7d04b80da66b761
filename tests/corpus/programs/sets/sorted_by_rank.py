"""A new record's set is sorted by a unique rank."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

RANK = {"viewer": 1, "editor": 2, "admin": 3}


@dataclass
class User:
    roles: set[str]


@dataclass
class App(typed.State):
    users: dict[str, User] = field(default_factory=dict)


@dataclass(frozen=True)
class Invite(typed.Command[App, list[str]]):
    name: str
    roles: list[str]

    def apply(self, state, at):
        user = state.users[self.name] = User(set(self.roles))
        return sorted(user.roles, key=lambda role: RANK[role])


machines = {"app": lambda: typed.Machine(App, Invite)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Invite("ann", ["admin", "viewer"])))

# Wrong in: 0.8.0 0.10.0
# Output:
# ['viewer', 'admin']
