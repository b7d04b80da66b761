"""A new record's set becomes a list, which is sorted in place."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Post:
    tags: set[str]


@dataclass
class App(typed.State):
    posts: list[Post] = field(default_factory=list)


@dataclass(frozen=True)
class Publish(typed.Command[App, str]):
    tags: str

    def apply(self, state, at):
        post = Post(set(self.tags.split()))
        state.posts.append(post)
        tags = list(post.tags)
        tags.sort()
        return ",".join(tags)


machines = {"app": lambda: typed.Machine(App, Publish)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Publish("b a b")))

# Wrong in: 0.8.0
# Output:
# a,b
