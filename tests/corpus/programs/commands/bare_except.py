"""A command has a bare ``except:``, and warnings are errors."""

import warnings
from dataclasses import dataclass

import paxos
from paxos import typed

warnings.simplefilter("error")


@dataclass
class App(typed.State):
    size: int = 0


@dataclass(frozen=True)
class Parse(typed.Command[App, int]):
    text: str

    def apply(self, state, at):
        try:
            state.size = int(self.text)
        except:  # noqa: E722
            state.size = -1
        return state.size


machines = {"app": lambda: typed.Machine(App, Parse)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Parse("x")))

# Wrong in: 0.10.0
# Output:
# -1
