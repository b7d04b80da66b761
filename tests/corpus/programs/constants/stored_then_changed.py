"""A command stores a constant list, and appends to it."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

EMPTY = []


@dataclass
class App(typed.State):
    notes: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Note(typed.Command[App, list[str]]):
    user: str
    text: str

    def apply(self, state, at):
        state.notes.setdefault(self.user, EMPTY).append(self.text)
        return state.notes[self.user]


machines = {"app": lambda: typed.Machine(App, Note)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Note("ann", "a")))
    print(app.submit(Note("bob", "b")))
    print(EMPTY)

# Wrong in: 0.8.0
# Output:
# ['a']
# ['b']
# []
