"""A command deletes keys while it loops over a copy of the items."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    sessions: dict[str, int] = field(default_factory=lambda: {"c": 9, "a": 1, "b": 7})


@dataclass(frozen=True)
class Expire(typed.Command[App, list[str]]):
    before: int

    def apply(self, state, at):
        for name, seen in list(state.sessions.items()):
            if seen < self.before:
                del state.sessions[name]
        if not state.sessions:
            raise paxos.CommandFailed("nobody left")
        return list(state.sessions)


machines = {"app": lambda: typed.Machine(App, Expire)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Expire(99))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Expire(5)))

# Output:
# nobody left
# ['c', 'b']
