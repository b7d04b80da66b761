"""A command calls a pure function that is also a task."""

from dataclasses import dataclass

import paxos
from paxos import typed
from paxos.tasks import task


@task
def count_words(text: str) -> int:
    return len(text.split())


@dataclass
class App(typed.State):
    words: int = 0


@dataclass(frozen=True)
class Write(typed.Command[App, int]):
    text: str

    def apply(self, state, at):
        state.words += count_words(self.text)
        return state.words


machines = {"app": lambda: typed.Machine(App, Write)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Write("a b")))

# Wrong in: 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# 2
