"""A rejected command changed a default through its property."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Thread:
    pages: list[list[str]]

    @property
    def last_page(self):
        return self.pages[-1]


NEW = Thread([[]])


@dataclass
class App(typed.State):
    threads: dict[int, Thread] = field(default_factory=dict)


@dataclass(frozen=True)
class Post(typed.Command[App, Thread]):
    thread: int
    text: str

    def apply(self, state, at):
        thread = state.threads.get(self.thread, NEW)
        thread.last_page.append(self.text)
        if self.text.isupper():
            raise paxos.CommandFailed("no shouting")
        state.threads[self.thread] = thread
        return thread


machines = {"app": lambda: typed.Machine(App, Post)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Post(1, "HEY"))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Post(2, "hi")))

# Wrong in: 0.8.0 0.10.0
# Output:
# no shouting
# Thread(pages=[['hi']])
