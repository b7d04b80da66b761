"""A ``Counter`` field is updated and subtracted from."""

from collections import Counter
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    words: Counter[str] = field(default_factory=Counter)


@dataclass(frozen=True)
class Read(typed.Command[App, list[tuple[str, int]]]):
    text: str

    def apply(self, state, at):
        state.words.update(self.text.split())
        state.words -= Counter(the=99)
        return state.words.most_common(2)


machines = {"app": lambda: typed.Machine(App, Read)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Read("the cat the dog cat")))

# Output:
# [('cat', 2), ('dog', 1)]
