"""A rejected command changed a shallow copy of a default cart."""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed


@dataclass
class Cart:
    owner: str = ""
    items: list[str] = field(default_factory=list)


EMPTY = Cart()


@dataclass
class App(typed.State):
    carts: dict[str, Cart] = field(default_factory=dict)


@dataclass(frozen=True)
class Add(typed.Command[App, list[str]]):
    user: str
    item: str

    def apply(self, state, at):
        cart = replace(state.carts.get(self.user, EMPTY), owner=self.user)
        cart.items.append(self.item)
        if self.item == "piano":
            raise paxos.CommandFailed("too heavy")
        state.carts[self.user] = cart
        return list(cart.items)


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Add("ann", "piano"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Add("bob", "pen")))
    print(app.submit(Add("eve", "ink")))

# Wrong in: 0.8.0 0.10.0
# Output:
# too heavy
# ['pen']
# ['ink']
