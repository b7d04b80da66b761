"""A record with two matching tags is found once."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Post:
    tags: list[str]


@dataclass
class App(typed.State):
    posts: dict[int, Post] = field(default_factory=lambda: {1: Post(["pypi", "python"])})
    by_tag = typed.Index("posts", "tags")


@dataclass(frozen=True)
class Search(typed.Query[App, int]):
    prefix: str

    def answer(self, state):
        return state.by_tag.count(prefix=self.prefix)


machines = {"app": lambda: typed.Machine(App, Search)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Search("py")))

# Wrong in: 0.8.0 0.9.0
# Output:
# 1
