"""A snapshot and a restart follow a rejected change of a shallow copy."""

import copy
from dataclasses import dataclass, field

import paxos
from paxos import typed

BLANK = {"labels": []}


@dataclass
class App(typed.State):
    issues: dict[int, dict[str, list[str]]] = field(default_factory=dict)


@dataclass(frozen=True)
class Label(typed.Command[App, list[str]]):
    issue: int
    label: str

    def apply(self, state, at):
        issue = copy.copy(state.issues.get(self.issue, BLANK))
        issue["labels"].append(self.label)
        if not self.label.isalpha():
            raise paxos.CommandFailed("invalid label")
        state.issues[self.issue] = issue
        return issue["labels"]


machines = {"app": lambda: typed.Machine(App, Label)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Label(1, "?"))
    except paxos.CommandFailed as error:
        print(error)
    node.client.take_snapshot()
    print(app.submit(Label(2, "bug")))
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Label(2, "easy")))

# Wrong in: 0.8.0
# Output:
# invalid label
# ['bug']
# ['bug', 'easy']
