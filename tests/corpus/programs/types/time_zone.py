"""A stored time keeps its zone across daylight saving time."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    meeting: datetime | None = None


@dataclass(frozen=True)
class Plan(typed.Command[App, None]):
    when: datetime

    def apply(self, state, at):
        state.meeting = self.when


@dataclass(frozen=True)
class NextWeek(typed.Query[App, str]):
    def answer(self, state):
        return (state.meeting + timedelta(days=7)).isoformat()


machines = {"app": lambda: typed.Machine(App, Plan, NextWeek)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(Plan(datetime(2024, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))))
    print(app.read(NextWeek()))

# Wrong in: 0.8.0
# Output:
# 2024-04-04T12:00:00+02:00
