"""A loop over a local set only adds up numbers."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    letters: int = 0


@dataclass(frozen=True)
class Count(typed.Command[App, int]):
    text: str

    def apply(self, state, at):
        for word in set(self.text.split()):
            state.letters += len(word)
        return state.letters


machines = {"app": lambda: typed.Machine(App, Count)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Count("to be or not to be")))

# Output:
# 9
