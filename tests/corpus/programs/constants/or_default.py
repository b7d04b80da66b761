"""A rejected command changed a default that it chose with ``or`` and unpacked."""

from dataclasses import dataclass, field

import paxos
from paxos import typed

BLANK = {"songs": []}


@dataclass
class App(typed.State):
    lists: dict[str, dict[str, list[str]]] = field(default_factory=dict)


@dataclass(frozen=True)
class Add(typed.Command[App, list[str]]):
    user: str
    song: str

    def apply(self, state, at):
        old = state.lists.get(self.user) or BLANK
        new = dict(**old)
        new["songs"] += [self.song]
        if not self.song:
            raise paxos.CommandFailed("no title")
        state.lists[self.user] = new
        return new["songs"]


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Add("ann", ""))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Add("bob", "hymn")))

# Wrong in: 0.8.0 0.10.0
# Output:
# no title
# ['hymn']
