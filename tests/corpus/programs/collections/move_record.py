"""A record moves to another dictionary, and changes afterwards."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Ticket:
    notes: list[str]


@dataclass
class App(typed.State):
    active: dict[int, Ticket] = field(default_factory=lambda: {1: Ticket([])})
    closed: dict[int, Ticket] = field(default_factory=dict)


@dataclass(frozen=True)
class Close(typed.Command[App, None]):
    number: int

    def apply(self, state, at):
        ticket = state.closed[self.number] = state.active.pop(self.number)
        ticket.notes.append("done")


@dataclass(frozen=True)
class Closed(typed.Query[App, dict[int, Ticket]]):
    def answer(self, state):
        return state.closed


machines = {"app": lambda: typed.Machine(App, Close, Closed)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Close(1))
    print(app.read(Closed()))

# Output:
# {1: Ticket(notes=['done'])}
