"""A command copes with an unfilled field, and warnings are errors."""

import time
import warnings
from dataclasses import dataclass

import paxos
from paxos import typed

warnings.simplefilter("error")


@dataclass
class OldApp(typed.State):
    name: str = "ann"


@dataclass(frozen=True)
class OldGreet(typed.Command[OldApp, str], name="Greet"):
    def apply(self, state, at):
        return state.name


machines = {"app": lambda: typed.Machine(OldApp, OldGreet)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(OldGreet()))


@dataclass
class App(typed.State):
    name: str = "ann"
    display_name: str = ""


@dataclass(frozen=True)
class Greet(typed.Command[App, str]):
    def apply(self, state, at):
        return state.display_name or state.name


def fill(state, at):
    state.display_name = state.name.title()


machines = {"app": lambda: typed.Machine(App, Greet, version=2, migrate=fill)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    while node.status()["machines"]["app"]["version"] < 2:
        time.sleep(0.01)
    print(app.submit(Greet()))

# Wrong in: 0.10.0
# Output:
# ann
# Ann
