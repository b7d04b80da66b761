"""A record refers to its own class."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Comment:
    replies: list["Comment"] = field(default_factory=list)

    def size(self):
        return 1 + sum(reply.size() for reply in self.replies)


@dataclass
class App(typed.State):
    root: Comment = field(default_factory=Comment)


@dataclass(frozen=True)
class Reply(typed.Command[App, int]):
    comment: Comment

    def apply(self, state, at):
        state.root.replies.append(self.comment)
        return state.root.size()


machines = {"app": lambda: typed.Machine(App, Reply)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Reply(Comment([Comment()]))))

# Wrong in: 0.8.0
# Output:
# 3
