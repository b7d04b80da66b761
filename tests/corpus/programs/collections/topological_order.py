"""``graphlib`` reads a dictionary field, and rejects a cycle."""

import graphlib
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    after: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Depend(typed.Command[App, list[str]]):
    step: str
    on: str

    def apply(self, state, at):
        state.after[self.step] = [self.on]
        try:
            return list(graphlib.TopologicalSorter(state.after).static_order())
        except graphlib.CycleError:
            raise paxos.CommandFailed("cycle") from None


machines = {"app": lambda: typed.Machine(App, Depend)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Depend("test", "build")))
    try:
        app.submit(Depend("build", "test"))
    except paxos.CommandFailed as error:
        print(error)

# Output:
# ['build', 'test']
# cycle
