"""Deep copies of a dictionary field make an undo stack."""

import copy
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    cells: dict[str, int] = field(default_factory=dict)
    undo: list[dict[str, int]] = field(default_factory=list)


@dataclass(frozen=True)
class Set(typed.Command[App, None]):
    value: int

    def apply(self, state, at):
        state.undo.append(copy.deepcopy(state.cells))
        state.cells["A1"] = self.value


@dataclass(frozen=True)
class Undo(typed.Command[App, dict[str, int]]):
    def apply(self, state, at):
        state.cells = state.undo.pop()
        return state.cells


machines = {"app": lambda: typed.Machine(App, Set, Undo)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Set(1))
    app.submit(Set(2))
    print(app.submit(Undo()))

# Output:
# {'A1': 1}
