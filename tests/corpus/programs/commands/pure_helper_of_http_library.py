"""A command parses a URL with ``httpx``, and sends nothing."""

from dataclasses import dataclass, field

import httpx

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    hosts: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Save(typed.Command[App, str]):
    url: str

    def apply(self, state, at):
        state.hosts.append(httpx.URL(self.url).host)
        return state.hosts[-1]


machines = {"app": lambda: typed.Machine(App, Save)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Save("https://example.org/a")))

# Output:
# example.org
