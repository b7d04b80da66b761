"""IDs, random numbers and times from ``at`` survive a restart."""

from dataclasses import dataclass, field
from datetime import datetime
from uuid import UUID

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    draws: list[tuple[UUID, float, datetime]] = field(default_factory=list)


@dataclass(frozen=True)
class Draw(typed.Command[App, list[tuple[UUID, float, datetime]]]):
    def apply(self, state, at):
        state.draws.append((at.uuid(), at.random.random(), at.now))
        return state.draws


machines = {"app": lambda: typed.Machine(App, Draw)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    (first,) = app.submit(Draw())
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print([each == first for each in app.submit(Draw())])

# Output:
# [True, False]
