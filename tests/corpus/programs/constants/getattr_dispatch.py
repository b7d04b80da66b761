"""A method that is chosen by name changes a default."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

DEFAULT = ["read"]


@dataclass
class App(typed.State):
    rights: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Edit(typed.Command[App, list[str]]):
    user: str
    action: str
    right: str

    def apply(self, state, at):
        rights = state.rights.get(self.user, DEFAULT)
        getattr(rights, self.action)(self.right)
        state.rights[self.user] = sorted(rights)
        return sorted(rights)


machines = {"app": lambda: typed.Machine(App, Edit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Edit("ann", "append", "admin")))
    print(app.submit(Edit("bob", "append", "write")))

# Wrong in: 0.8.0 0.10.0
# Output:
# ['admin', 'read']
# ['read', 'write']
