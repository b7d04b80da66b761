"""The state's class has a constant without an annotation."""

from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App:
    step = 5
    total: int = 0


@dataclass(frozen=True)
class Step(typed.Command[App, int]):
    def apply(self, state, at):
        state.total += state.step
        return state.total


with paxos.blocking.open_local({"app": lambda: typed.Machine(App, Step)}) as client:
    app = typed.BlockingClient(client, "app")
    print(app.submit(Step()))

# Output:
# 5
