"""Bookings are keyed by a room and a date."""

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    nights: dict[tuple[int, date], bool] = field(default_factory=dict)


@dataclass(frozen=True)
class Book(typed.Command[App, date]):
    start: str
    stay: timedelta

    def apply(self, state, at):
        first = datetime.strptime(self.start, "%d.%m.%Y").date()
        for day in range(self.stay.days):
            state.nights[7, first + timedelta(day)] = True
        return max(state.nights)[1]


machines = {"app": lambda: typed.Machine(App, Book)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Book("28.02.2024", timedelta(3))))

# Output:
# 2024-03-01
