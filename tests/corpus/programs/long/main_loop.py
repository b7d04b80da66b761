"""A main loop on ``is_running`` outlasts a command of 35 s."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    plans: int = 0


@dataclass(frozen=True)
class Plan(typed.Command[App, None]):
    def apply(self, state, at):
        time.sleep(35)  # paxos: deterministic


machines = {"app": lambda: typed.Machine(App, Plan)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    with ThreadPoolExecutor() as pool:
        plan = pool.submit(app.submit, Plan(), timeout=120)
        while node.is_running and not plan.done():
            time.sleep(0.1)
        print("finished" if plan.done() else "gave up")

# Wrong in: 0.10.0 1.0.0 1.1.0
# Output:
# finished
