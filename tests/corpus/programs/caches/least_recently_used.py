"""The state is a cache that evicts its oldest entry."""

from collections import OrderedDict
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    recent: OrderedDict[str, int] = field(default_factory=lambda: OrderedDict(a=1, b=2))


@dataclass(frozen=True)
class Touch(typed.Command[App, list[str]]):
    key: str

    def apply(self, state, at):
        state.recent.setdefault(self.key, 0)
        state.recent.move_to_end(self.key)
        if len(state.recent) > 2:
            state.recent.popitem(last=False)
        return list(state.recent)


machines = {"app": lambda: typed.Machine(App, Touch)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Touch("a")))
    print(app.submit(Touch("c")))

# Output:
# ['b', 'a']
# ['a', 'c']
