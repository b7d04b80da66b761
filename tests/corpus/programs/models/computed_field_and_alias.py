"""A Pydantic model has an alias and a computed field."""

from dataclasses import dataclass, field

import pydantic

import paxos
from paxos import typed


class Square(pydantic.BaseModel):
    side_mm: int = pydantic.Field(alias="sideMm")

    @pydantic.computed_field
    @property
    def area(self) -> int:
        return self.side_mm**2


@dataclass
class App(typed.State):
    tile: Square = field(default_factory=lambda: Square(sideMm=3))


@dataclass(frozen=True)
class Show(typed.Query[App, str]):
    def answer(self, state):
        return state.tile.model_dump_json(by_alias=True)


machines = {"app": lambda: typed.Machine(App, Show)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Show()))

# Output:
# {"sideMm":3,"area":9}
