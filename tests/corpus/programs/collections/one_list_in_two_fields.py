"""A command publishes a draft without copying it."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    draft: list[str] = field(default_factory=list)
    live: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Publish(typed.Command[App, int]):
    text: str

    def apply(self, state, at):
        state.draft = state.live = self.text.split()
        return len(state.live)


machines = {"app": typed.Machine(App, Publish)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Publish("a b")))

# Wrong in: 0.8.0 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# 2
