"""A query exports the whole state with ``asdict``."""

import json
from dataclasses import asdict, dataclass, field

import paxos
from paxos import typed


@dataclass
class Pet:
    tricks: list[str]


@dataclass
class App(typed.State):
    pets: dict[str, Pet] = field(default_factory=lambda: {"rex": Pet(["sit"])})


@dataclass(frozen=True)
class Export(typed.Query[App, str]):
    def answer(self, state):
        return json.dumps(asdict(state))


machines = {"app": lambda: typed.Machine(App, Export)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Export()))

# Output:
# {"pets": {"rex": {"tricks": ["sit"]}}}
