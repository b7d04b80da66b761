"""A Jinja template reads the item ``count`` of a ``SortedMap``."""

from dataclasses import dataclass, field

import jinja2

import paxos
from paxos import typed

PAGE = jinja2.Template("{{ stats.count }} visits")


@dataclass
class App(typed.State):
    stats: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class Visit(typed.Command[App, None]):
    def apply(self, state, at):
        state.stats["count"] = 7


@dataclass(frozen=True)
class Render(typed.Query[App, str]):
    def answer(self, state):
        return PAGE.render(stats=state.stats)


machines = {"app": lambda: typed.Machine(App, Visit, Render)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Visit())
    print(app.read(Render()))

# Wrong in: 0.9.0
# Output:
# 7 visits
