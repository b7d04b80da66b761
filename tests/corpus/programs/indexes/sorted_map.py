"""A ``SortedMap`` is an order book."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    asks: typed.SortedMap[int, str] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class Ask(typed.Command[App, list[str]]):
    price: int
    seller: str

    def apply(self, state, at):
        state.asks[self.price] = self.seller
        return list(state.asks.values())


machines = {"app": lambda: typed.Machine(App, Ask)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Ask(10, "ann"))
    print(app.submit(Ask(9, "bob")))

# Output:
# ['bob', 'ann']
