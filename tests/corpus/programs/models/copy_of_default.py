"""A rejected command changed a ``model_copy`` of a default."""

from dataclasses import dataclass, field

import pydantic

import paxos
from paxos import typed


class Plan(pydantic.BaseModel):
    extras: list[str] = []


FREE = Plan()


@dataclass
class App(typed.State):
    plans: dict[str, Plan] = field(default_factory=dict)


@dataclass(frozen=True)
class Extend(typed.Command[App, list[str]]):
    user: str
    extra: str

    def apply(self, state, at):
        plan = state.plans.get(self.user, FREE).model_copy()
        plan.extras.append(self.extra)
        if self.extra == "gpu":
            raise paxos.CommandFailed("sold out")
        state.plans[self.user] = plan
        return plan.extras


machines = {"app": lambda: typed.Machine(App, Extend)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Extend("ann", "gpu"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Extend("bob", "disk")))

# Wrong in: 0.8.0 0.10.0
# Output:
# sold out
# ['disk']
