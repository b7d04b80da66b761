"""A decorator registers the rules that a command applies."""

from dataclasses import dataclass

import paxos
from paxos import typed

RULES = {}


def rule(function):
    RULES[function.__name__] = function
    return function


@rule
def half(cents):
    return cents // 2


@dataclass
class App(typed.State):
    price: int = 900


@dataclass(frozen=True)
class Discount(typed.Command[App, int]):
    name: str

    def apply(self, state, at):
        state.price = RULES[self.name](state.price)
        return state.price


machines = {"app": lambda: typed.Machine(App, Discount)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Discount("half")))

# Output:
# 450
