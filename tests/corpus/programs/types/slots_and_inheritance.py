"""Records with slots and keyword-only fields have a base class."""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed


@dataclass(slots=True, kw_only=True)
class Entity:
    revision: int = 0


@dataclass(slots=True)
class Page(Entity):
    text: str = ""


@dataclass
class App(typed.State):
    page: Page = field(default_factory=Page)


@dataclass(frozen=True)
class Edit(typed.Command[App, Page]):
    text: str

    def apply(self, state, at):
        state.page = replace(state.page, text=self.text, revision=state.page.revision + 1)
        return state.page


machines = {"app": lambda: typed.Machine(App, Edit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Edit("hi")))

# Output:
# Page(revision=1, text='hi')
