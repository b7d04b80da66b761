"""A command parses JSON with Pydantic, and rejects invalid input."""

from dataclasses import dataclass, field

import pydantic

import paxos
from paxos import typed


class Line(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)


@dataclass
class App(typed.State):
    lines: list[Line] = field(default_factory=list)


@dataclass(frozen=True)
class Add(typed.Command[App, list[Line]]):
    text: str

    def apply(self, state, at):
        try:
            state.lines.append(Line.model_validate_json(self.text))
        except pydantic.ValidationError as error:
            raise paxos.CommandFailed(error.errors()[0]["type"]) from error
        return state.lines


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Add('{"count": 0}'))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Add('{"count": "2"}')))

# Output:
# greater_than
# [Line(count=2)]
