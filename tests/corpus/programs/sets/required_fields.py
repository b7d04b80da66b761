"""A loop over a constant set validates a form."""

from dataclasses import dataclass

import paxos
from paxos import typed

REQUIRED = {"name", "email"}


@dataclass
class App(typed.State):
    forms: int = 0


@dataclass(frozen=True)
class Send(typed.Command[App, None]):
    form: dict[str, str]

    def apply(self, state, at):
        for name in REQUIRED:
            if name not in self.form:
                raise paxos.CommandFailed(f"{name} is missing")
        state.forms += 1


machines = {"app": lambda: typed.Machine(App, Send)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Send({"name": "ann"}))
    except paxos.CommandFailed as error:
        print(error)

# Output:
# email is missing
