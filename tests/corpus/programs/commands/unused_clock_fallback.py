"""A helper falls back to the clock only if it gets no time."""

from dataclasses import dataclass
from datetime import UTC, datetime

import paxos
from paxos import typed


def is_past(deadline, now=None):
    return deadline < (now or datetime.now(UTC))


@dataclass
class App(typed.State):
    is_closed: bool = False


@dataclass(frozen=True)
class Check(typed.Command[App, bool]):
    deadline: datetime

    def apply(self, state, at):
        state.is_closed = is_past(self.deadline, datetime.fromtimestamp(at.calendar / 1e6, UTC))
        return state.is_closed


machines = {"app": typed.Machine(App, Check)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Check(datetime(2001, 1, 1, tzinfo=UTC))))

# Wrong in: 0.8.0 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# True
