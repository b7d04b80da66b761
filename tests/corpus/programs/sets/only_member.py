"""A command takes the only item of a new record's set."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Room:
    guests: set[str] = field(default_factory=set)


@dataclass
class App(typed.State):
    rooms: dict[int, Room] = field(default_factory=dict)


@dataclass(frozen=True)
class Enter(typed.Command[App, str]):
    room: int
    guest: str

    def apply(self, state, at):
        room = state.rooms.setdefault(self.room, Room())
        room.guests.add(self.guest)
        return next(iter(room.guests)) if len(room.guests) == 1 else "several"


machines = {"app": lambda: typed.Machine(App, Enter)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Enter(1, "ann")))
    print(app.submit(Enter(1, "bob")))

# Wrong in: 0.8.0
# Output:
# ann
# several
