"""A command memoizes a pure function in a global dictionary."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

SLUGS = {}


def slug(title):
    if title not in SLUGS:
        SLUGS[title] = title.lower().replace(" ", "-")
    return SLUGS[title]


@dataclass
class App(typed.State):
    pages: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Publish(typed.Command[App, str]):
    title: str

    def apply(self, state, at):
        state.pages[slug(self.title)] = self.title
        return slug(self.title)


machines = {"app": typed.Machine(App, Publish)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Publish("Hello World")))

# Wrong in: 0.8.0 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# hello-world
