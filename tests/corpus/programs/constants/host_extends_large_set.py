"""The program extends a large block list that commands only read."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

BLOCKED = {f"spam{n}" for n in range(2000)}


@dataclass
class App(typed.State):
    users: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Register(typed.Command[App, None]):
    name: str

    def apply(self, state, at):
        blocked = BLOCKED
        if self.name in blocked:
            raise paxos.CommandFailed("blocked")
        state.users.append(self.name)


machines = {"app": lambda: typed.Machine(App, Register)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Register("ann"))
    BLOCKED.add("mallory")
    try:
        app.submit(Register("spam7"))
    except paxos.CommandFailed as error:
        print(error)
    print(len(BLOCKED))

# Wrong in: 0.9.0
# Output:
# blocked
# 2001
