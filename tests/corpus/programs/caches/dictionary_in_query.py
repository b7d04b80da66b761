"""A query memoizes in a global dictionary, under a lock."""

import threading
from dataclasses import dataclass

import paxos
from paxos import typed

RENDERED, LOCK = {}, threading.Lock()


@dataclass
class App(typed.State):
    title: str = "hello world"


@dataclass(frozen=True)
class Render(typed.Query[App, str]):
    def answer(self, state):
        with LOCK:
            if state.title not in RENDERED:
                RENDERED[state.title] = state.title.title()
            return RENDERED[state.title]


machines = {"app": lambda: typed.Machine(App, Render)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Render()))
    print(len(RENDERED))

# Output:
# Hello World
# 1
