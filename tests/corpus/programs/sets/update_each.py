"""A loop over a local set changes existing entries."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    unread: dict[str, int] = field(default_factory=lambda: {"ann": 0, "bob": 0})


@dataclass(frozen=True)
class Notify(typed.Command[App, dict[str, int]]):
    users: list[str]

    def apply(self, state, at):
        for user in set(self.users):
            state.unread[user] += 1
        return dict(state.unread)


machines = {"app": lambda: typed.Machine(App, Notify)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Notify(["bob", "ann", "bob"])))

# Wrong in: 0.8.0
# Output:
# {'ann': 1, 'bob': 1}
