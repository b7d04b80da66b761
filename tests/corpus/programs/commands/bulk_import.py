"""``submit_many`` takes a generator."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    text: str = ""


@dataclass(frozen=True)
class Type(typed.Command[App, str]):
    letter: str

    def apply(self, state, at):
        state.text += self.letter
        return state.text


machines = {"app": lambda: typed.Machine(App, Type)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit_many(Type(letter) for letter in "abc"))
    print(app.submit(Type("!")))

# Wrong in: 0.8.0 0.9.0
# Output:
# 3
# abc!
