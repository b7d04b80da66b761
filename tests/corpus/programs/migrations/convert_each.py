"""A migration converts each value of a dictionary."""

import time
from dataclasses import dataclass, field

import paxos
from paxos import typed
from paxos.typed import convert_each


@dataclass
class App(typed.State):
    emails: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Add(typed.Command[App, list[str]]):
    email: str

    def apply(self, state, at):
        state.emails[len(state.emails)] = self.email
        return list(state.emails.values())


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Add("ANN"))


def lower(email):
    return email.lower()


def lower_all(state, at):
    state.emails = convert_each(state.emails, lower)


machines = {"app": lambda: typed.Machine(App, Add, version=2, migrate=lower_all)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    while node.status()["machines"]["app"]["version"] < 2:
        time.sleep(0.01)
    print(app.submit(Add("bob")))

# Wrong in: 0.8.0 0.9.0
# Output:
# ['ann', 'bob']
