"""Another thread changes settings that a running command passes to a library."""

import threading
from collections import ChainMap
from dataclasses import dataclass

import paxos
from paxos import typed

SETTINGS = {"limit": 5, "banner": "hello"}
started, changed = threading.Event(), threading.Event()


@dataclass
class App(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Spend(typed.Command[App, None]):
    amount: int

    def apply(self, state, at):
        settings = SETTINGS
        started.set()  # paxos: deterministic
        changed.wait()  # paxos: deterministic
        if self.amount > ChainMap(settings, {"limit": 1})["limit"]:
            raise paxos.CommandFailed("too much")


def announce_sale():
    started.wait()
    SETTINGS["banner"] = "sale"
    changed.set()


machines = {"app": lambda: typed.Machine(App, Spend)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    threading.Thread(target=announce_sale).start()
    try:
        app.submit(Spend(9))
    except paxos.CommandFailed as error:
        print(error)
    print(SETTINGS["banner"])

# Wrong in: 0.9.0 1.0.0 1.1.0
# Output:
# too much
# sale
