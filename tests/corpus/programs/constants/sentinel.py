"""A sentinel tells a missing key from None."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

MISSING = object()


@dataclass
class App(typed.State):
    values: dict[str, int | None] = field(default_factory=dict)


@dataclass(frozen=True)
class Clear(typed.Command[App, bool]):
    key: str

    def apply(self, state, at):
        old = state.values.get(self.key, MISSING)
        state.values[self.key] = None
        return old is MISSING


machines = {"app": lambda: typed.Machine(App, Clear)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Clear("a")))
    print(app.submit(Clear("a")))

# Output:
# True
# False
