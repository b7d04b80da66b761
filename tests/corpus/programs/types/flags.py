"""Permissions are an ``enum.Flag``."""

import enum
from dataclasses import dataclass

import paxos
from paxos import typed


class Right(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass
class App(typed.State):
    rights: Right = Right.READ


@dataclass(frozen=True)
class Toggle(typed.Command[App, Right]):
    right: Right

    def apply(self, state, at):
        state.rights ^= self.right
        return state.rights


machines = {"app": lambda: typed.Machine(App, Toggle)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Toggle(Right.WRITE)))

# Output:
# Right.READ|WRITE
