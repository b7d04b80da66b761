"""Each board is a deep copy of a template."""

import copy
from dataclasses import dataclass, field

import paxos
from paxos import typed

TEMPLATE = {"todo": ["welcome"], "done": []}


@dataclass
class App(typed.State):
    boards: list[dict[str, list[str]]] = field(default_factory=list)


@dataclass(frozen=True)
class Create(typed.Command[App, list[str]]):
    card: str

    def apply(self, state, at):
        state.boards.append(copy.deepcopy(TEMPLATE))
        state.boards[-1]["todo"].append(self.card)
        return state.boards[-1]["todo"]


machines = {"app": lambda: typed.Machine(App, Create)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Create("a")))
    print(app.submit(Create("b")))

# Output:
# ['welcome', 'a']
# ['welcome', 'b']
