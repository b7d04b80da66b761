"""Writes continue beside a slow report that updates a metric."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import prometheus_client

import paxos
from paxos import typed

ROWS = prometheus_client.Counter("rows", "Rows read")


@dataclass
class App(typed.State):
    prices: dict[int, int] = field(default_factory=lambda: dict.fromkeys(range(800), 1))
    visits: int = 0


@dataclass(frozen=True)
class Visit(typed.Command[App, None]):
    def apply(self, state, at):
        state.visits += 1


@dataclass(frozen=True)
class Report(typed.Query[App, int]):
    def answer(self, state):
        total = 0
        for price in state.prices.values():
            time.sleep(0.01)
            ROWS.inc()
            total += 7 * price
        return total


machines = {"app": lambda: typed.Machine(App, Visit, Report)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    with ThreadPoolExecutor() as pool:
        report = pool.submit(app.read, Report(), timeout=120)
        for _ in range(5):
            time.sleep(0.2)
            app.submit(Visit(), timeout=120)
        print("writes waited" if report.done() else "writes ran", report.result())

# Wrong in: 0.8.0 0.10.0 1.0.0 1.1.0
# Output:
# writes ran 5600
