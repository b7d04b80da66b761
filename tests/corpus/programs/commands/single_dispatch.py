"""A command calls a generic function, and logs."""

import functools
import logging
from dataclasses import dataclass

import paxos
from paxos import typed

log = logging.getLogger("shop")


@functools.singledispatch
def weight(value):
    return value


@weight.register
def _(value: str):
    return len(value)


@dataclass
class App(typed.State):
    load: int = 0


@dataclass(frozen=True)
class Load(typed.Command[App, int]):
    value: int | str

    def apply(self, state, at):
        log.info("loading %s", self.value)
        state.load += weight(self.value)
        return state.load


machines = {"app": lambda: typed.Machine(App, Load)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Load("abc")))
    print(app.submit(Load(4)))

# Output:
# 3
# 7
