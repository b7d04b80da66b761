"""A record converts units in a property."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Thermostat:
    tenths: int = 200

    @property
    def degrees(self):
        return self.tenths / 10

    @degrees.setter
    def degrees(self, value):
        self.tenths = round(10 * value)


@dataclass
class App(typed.State):
    hall: Thermostat = field(default_factory=Thermostat)


@dataclass(frozen=True)
class Warm(typed.Command[App, Thermostat]):
    def apply(self, state, at):
        state.hall.degrees += 0.5
        return state.hall


machines = {"app": lambda: typed.Machine(App, Warm)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Warm()))

# Output:
# Thermostat(tenths=205)
