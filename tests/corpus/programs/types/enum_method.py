"""An enum has a method that iterates over its class."""

import enum
from dataclasses import dataclass

import paxos
from paxos import typed


class Light(enum.StrEnum):
    RED = "red"
    GREEN = "green"

    def other(self):
        return next(each for each in Light if each is not self)


@dataclass
class App(typed.State):
    light: Light = Light.RED


@dataclass(frozen=True)
class Switch(typed.Command[App, Light]):
    def apply(self, state, at):
        state.light = state.light.other()
        return state.light


machines = {"app": lambda: typed.Machine(App, Switch)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Switch()))

# Output:
# green
