"""New classes replace the old ones, which are then deleted."""

import time
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    euros: int = 0


@dataclass(frozen=True)
class OldDeposit(typed.Command[OldApp, None], name="Deposit"):
    def apply(self, state, at):
        state.euros += 2


machines = {"app": lambda: typed.Machine(OldApp, OldDeposit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldDeposit())


@dataclass
class App(typed.State):
    cents: int = 0


@dataclass(frozen=True)
class Cents(typed.Query[App, int]):
    def answer(self, state):
        return state.cents


def to_cents(old, at):
    return App(100 * old.euros)


old_machine = machines["app"]

machines = {
    "app": lambda: typed.Machine(App, Cents, version=2, previous=old_machine(), migrate=to_cents)
}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    while node.status()["machines"]["app"]["version"] < 2:
        time.sleep(0.01)
    node.client.take_snapshot()

machines = {"app": lambda: typed.Machine(App, Cents, version=2, oldest_version=2)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Cents()))

# Output:
# 200
