"""``Tag.owner`` is new, and a command reads ``Link.owner`` through an index."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Link:
    owner: str
    url: str


@dataclass
class OldTag:
    name: str


@dataclass
class Tag:
    name: str
    owner: str = ""


def save(state, new):
    if not any(link.owner == new.owner for link in state.by_url.find(new.url)):
        state.links[len(state.links)] = new
    return len(state.links)


@dataclass
class OldApp(typed.State):
    links: dict[int, Link] = field(default_factory=dict)
    tags: dict[str, OldTag] = field(default_factory=dict)
    by_url = typed.Index("links", "url")


@dataclass(frozen=True)
class OldSave(typed.Command[OldApp, int], name="Save"):
    link: Link

    def apply(self, state, at):
        return save(state, self.link)


machines = {"app": lambda: typed.Machine(OldApp, OldSave)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldSave(Link("ann", "a")))


@dataclass
class App(typed.State):
    links: dict[int, Link] = field(default_factory=dict)
    tags: dict[str, Tag] = field(default_factory=dict)
    by_url = typed.Index("links", "url")


@dataclass(frozen=True)
class Save(typed.Command[App, int]):
    link: Link

    def apply(self, state, at):
        return save(state, self.link)


def fill(state, at):
    for tag in state.tags.values():
        tag.owner = "admin"


machines = {"app": lambda: typed.Machine(App, Save, version=2, migrate=fill)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Save(Link("bob", "a"))))

# Wrong in: 0.8.0 0.10.0
# Output:
# 2
