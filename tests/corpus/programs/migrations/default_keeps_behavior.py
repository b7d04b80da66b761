"""A command reads a new field that the migration does not touch."""

import time
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    names: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class OldJoin(typed.Command[OldApp, list[str]], name="Join"):
    name: str

    def apply(self, state, at):
        state.names.append(self.name)
        return list(state.names)


machines = {"app": lambda: typed.Machine(OldApp, OldJoin)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldJoin("ANN"))


@dataclass
class App(typed.State):
    names: list[str] = field(default_factory=list)
    is_closed: bool = False


@dataclass(frozen=True)
class Join(typed.Command[App, list[str]]):
    name: str

    def apply(self, state, at):
        if state.is_closed:
            raise paxos.CommandFailed("closed")
        state.names.append(self.name)
        return list(state.names)


def lower(state, at):
    state.names = [name.lower() for name in state.names]


machines = {"app": lambda: typed.Machine(App, Join, version=2, migrate=lower)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    while node.status()["machines"]["app"]["version"] < 2:
        time.sleep(0.01)
    print(app.submit(Join("bob")))

# Wrong in: 0.10.0
# Output:
# ['ann', 'bob']
