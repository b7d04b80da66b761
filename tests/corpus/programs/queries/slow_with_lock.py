"""A slow report holds a lock, and releases it."""

import threading
import time
from dataclasses import dataclass, field

import paxos
from paxos import typed

LOCK = threading.Lock()


@dataclass
class App(typed.State):
    rows: dict[int, int] = field(default_factory=lambda: dict.fromkeys(range(40), 1))


@dataclass(frozen=True)
class Report(typed.Query[App, int]):
    def answer(self, state):
        total = 0
        with LOCK:
            for value in state.rows.values():
                time.sleep(0.005)
                total += value
        return total


machines = {"app": lambda: typed.Machine(App, Report)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Report()))
    print(LOCK.locked())

# Output:
# 40
# False
