"""The standard library changes a default dictionary."""

import functools
import operator
from dataclasses import dataclass, field

import paxos
from paxos import typed

NO_VOTES = {}


@dataclass
class App(typed.State):
    polls: dict[str, dict[str, int]] = field(default_factory=dict)


@dataclass(frozen=True)
class Vote(typed.Command[App, dict[str, int]]):
    poll: str
    options: list[str]

    def apply(self, state, at):
        votes = state.polls.get(self.poll, NO_VOTES)
        mark = functools.partial(operator.setitem, votes)
        for option in self.options:
            mark(option, 1)
        state.polls[self.poll] = dict(votes)
        return dict(votes)


machines = {"app": lambda: typed.Machine(App, Vote)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Vote("lunch", ["soup"])))
    print(app.submit(Vote("color", ["red"])))

# Wrong in: 0.8.0 0.10.0
# Output:
# {'soup': 1}
# {'red': 1}
