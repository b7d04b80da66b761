"""A command calls a memoized recursive function."""

import functools
from dataclasses import dataclass

import paxos
from paxos import typed


@functools.cache
def delay(attempt):
    return 1 if attempt < 2 else delay(attempt - 1) + delay(attempt - 2)


@dataclass
class App(typed.State):
    attempts: int = 9


@dataclass(frozen=True)
class Retry(typed.Command[App, int]):
    def apply(self, state, at):
        state.attempts += 1
        return delay(state.attempts)


machines = {"app": lambda: typed.Machine(App, Retry)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Retry()))
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Retry()))

# Output:
# 89
# 144
