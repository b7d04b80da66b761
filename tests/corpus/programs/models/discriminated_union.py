"""Pydantic models differ only by a literal."""

from dataclasses import dataclass, field
from typing import Annotated, Literal

import pydantic

import paxos
from paxos import typed


class Opened(pydantic.BaseModel):
    kind: Literal["opened"] = "opened"


class Closed(pydantic.BaseModel):
    kind: Literal["closed"] = "closed"


Event = Annotated[Opened | Closed, pydantic.Field(discriminator="kind")]


@dataclass
class App(typed.State):
    events: list[Event] = field(default_factory=list)


@dataclass(frozen=True)
class Log(typed.Command[App, Event]):
    event: Event

    def apply(self, state, at):
        state.events.append(self.event)
        return state.events[0]


machines = {"app": lambda: typed.Machine(App, Log)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Log(Closed()))
    print(app.submit(Log(Opened())))

# Output:
# kind='closed'
