"""A command times itself for a metric, with exemption comments."""

import time
from dataclasses import dataclass

import prometheus_client

import paxos
from paxos import typed

LATENCY = prometheus_client.Summary("visit_seconds", "Duration of a visit")


@dataclass
class App(typed.State):
    visits: int = 0


@dataclass(frozen=True)
class Visit(typed.Command[App, int]):
    def apply(self, state, at):
        started = time.monotonic()  # paxos: deterministic
        state.visits += 1
        LATENCY.observe(time.monotonic() - started)  # paxos: deterministic
        return state.visits


machines = {"app": lambda: typed.Machine(App, Visit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Visit()))

# Wrong in: 0.8.0
# Output:
# 1
