"""A query masks a field in each of 30 records, and returns them."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class User:
    email: str


@dataclass
class App(typed.State):
    users: dict[int, User] = field(default_factory=lambda: {n: User("secret") for n in range(30)})


@dataclass(frozen=True)
class Listing(typed.Query[App, list[User]]):
    def answer(self, state):
        users = list(state.users.values())
        for user in users:
            user.email = "hidden"
        return users


machines = {"app": lambda: typed.Machine(App, Listing)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print({user.email for user in app.read(Listing())})

# Wrong in: 0.8.0 0.10.0
# Output:
# {'hidden'}
