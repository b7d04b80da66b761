"""A rejected command changed a default of 2,000 seats through ``replace``."""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed


@dataclass
class Show:
    title: str
    seats: list[str]


UNSOLD = Show("", [""] * 2000)


@dataclass
class App(typed.State):
    shows: dict[str, Show] = field(default_factory=dict)


@dataclass(frozen=True)
class Book(typed.Command[App, int]):
    title: str
    seat: int
    name: str

    def apply(self, state, at):
        show = replace(state.shows.get(self.title, UNSOLD), title=self.title)
        show.seats[self.seat] = self.name
        if self.seat == 13:
            raise paxos.CommandFailed("not for sale")
        state.shows[self.title] = show
        return show.seats.count("")


machines = {"app": lambda: typed.Machine(App, Book)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Book("gala", 13, "ann"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Book("opera", 1, "bob")))

# Wrong in: 0.8.0 0.10.0
# Output:
# not for sale
# 1999
