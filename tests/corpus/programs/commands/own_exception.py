"""A rejection has its own class and an attribute."""

from dataclasses import dataclass

import paxos
from paxos import typed


class NoFunds(paxos.CommandFailed):
    def __init__(self, missing):
        super().__init__(f"{missing} more needed")
        self.missing = missing


@dataclass
class App(typed.State):
    cents: int = 3


@dataclass(frozen=True)
class Withdraw(typed.Command[App, int]):
    cents: int

    def apply(self, state, at):
        state.cents -= self.cents
        if state.cents < 0:
            raise NoFunds(-state.cents)
        return state.cents


machines = {"app": lambda: typed.Machine(App, Withdraw)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Withdraw(5))
    except NoFunds as error:
        print(error.missing)
    print(app.submit(Withdraw(1)))

# Output:
# 2
# 2
