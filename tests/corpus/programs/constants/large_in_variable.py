"""A rejected command changed a large constant in a variable, through a record."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Show:
    seats: list[str]


UNSOLD = [""] * 2000


@dataclass
class App(typed.State):
    shows: list[Show] = field(default_factory=list)


@dataclass(frozen=True)
class Open(typed.Command[App, int]):
    seat: int

    def apply(self, state, at):
        seats = UNSOLD
        show = Show(seats)
        show.seats[self.seat] = "critic"
        if self.seat == 13:
            raise paxos.CommandFailed("not for sale")
        state.shows.append(show)
        return show.seats.count("")


machines = {"app": lambda: typed.Machine(App, Open)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Open(13))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Open(1)))

# Wrong in: 0.8.0 0.10.0
# Output:
# not for sale
# 1999
