"""The state is a dataclass without the base class."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App:
    seats: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Claim(typed.Command[App, str]):
    seat: int
    name: str

    def apply(self, state, at):
        return state.seats.setdefault(self.seat, self.name)


machines = {"app": lambda: typed.Machine(App, Claim)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Claim(1, "ann")))
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Claim(1, "bob")))

# Output:
# ann
# ann
