"""``heapq`` works on a field."""

import heapq
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    jobs: list[tuple[int, str]] = field(default_factory=list)


@dataclass(frozen=True)
class Push(typed.Command[App, str]):
    rank: int
    job: str

    def apply(self, state, at):
        heapq.heappush(state.jobs, (self.rank, self.job))
        return state.jobs[0][1]


machines = {"app": lambda: typed.Machine(App, Push)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Push(2, "mail")))
    print(app.submit(Push(1, "page")))

# Output:
# mail
# page
