"""A stored Pydantic model normalizes what is assigned to it."""

from dataclasses import dataclass, field
from typing import Annotated

import pydantic

import paxos
from paxos import typed


class User(pydantic.BaseModel, validate_assignment=True):
    name: Annotated[str, pydantic.AfterValidator(lambda name: name.lower())] = ""


@dataclass
class App(typed.State):
    user: User = field(default_factory=User)


@dataclass(frozen=True)
class Rename(typed.Command[App, str]):
    name: str

    def apply(self, state, at):
        state.user.name = self.name
        return state.user.name


machines = {"app": lambda: typed.Machine(App, Rename)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Rename("ANN")))

# Output:
# ann
