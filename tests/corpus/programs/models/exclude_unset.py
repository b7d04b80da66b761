"""A Pydantic patch sets a field back to its default."""

from dataclasses import dataclass, field

import pydantic

import paxos
from paxos import typed


class Profile(pydantic.BaseModel):
    name: str = ""
    bio: str = ""


@dataclass
class App(typed.State):
    profile: Profile = field(default_factory=lambda: Profile(name="ann", bio="hi"))


@dataclass(frozen=True)
class Patch(typed.Command[App, Profile]):
    changes: Profile

    def apply(self, state, at):
        state.profile = state.profile.model_copy(update=self.changes.model_dump(exclude_unset=True))
        return state.profile


machines = {"app": lambda: typed.Machine(App, Patch)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Patch(Profile(bio=""))))

# Output:
# name='ann' bio=''
