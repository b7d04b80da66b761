"""A lookup sees the command's own changes."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class User:
    email: str


@dataclass
class App(typed.State):
    users: dict[int, User] = field(default_factory=dict)
    by_email = typed.Index("users", "email")


@dataclass(frozen=True)
class Register(typed.Command[App, int]):
    email: str

    def apply(self, state, at):
        state.users[len(state.users)] = User(self.email)
        if state.by_email.count(self.email) > 1:
            raise paxos.CommandFailed("taken")
        return len(state.users)


machines = {"app": lambda: typed.Machine(App, Register)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Register("a")))
    try:
        app.submit(Register("a"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Register("b")))

# Wrong in: 0.8.0
# Output:
# 1
# taken
# 2
