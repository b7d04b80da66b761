"""``is`` detects a transfer to the same account."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Account:
    cents: int


@dataclass
class App(typed.State):
    accounts: dict[str, Account] = field(default_factory=lambda: {"a": Account(5), "b": Account(5)})


@dataclass(frozen=True)
class IsSame(typed.Command[App, bool]):
    source: str
    target: str

    def apply(self, state, at):
        return state.accounts[self.source] is state.accounts[self.target]


machines = {"app": lambda: typed.Machine(App, IsSame)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(IsSame("a", "a")))
    print(app.submit(IsSame("a", "b")))

# Output:
# True
# False
