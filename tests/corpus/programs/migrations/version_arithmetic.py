"""A fee is computed from the version."""

import time
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    cents: int = 0


@dataclass(frozen=True)
class OldDeposit(typed.Command[OldApp, int], name="Deposit"):
    def apply(self, state, at):
        state.cents += 100
        return state.cents


machines = {"app": lambda: typed.Machine(OldApp, OldDeposit)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(OldDeposit()))


@dataclass
class App(typed.State):
    cents: int = 0
    fee: int = 0


@dataclass(frozen=True)
class Deposit(typed.Command[App, int]):
    def apply(self, state, at):
        state.cents += 100 - state.fee * (at.version - 1)
        return state.cents


def set_fee(state, at):
    state.fee = 3


machines = {"app": lambda: typed.Machine(App, Deposit, version=2, migrate=set_fee)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    while node.status()["machines"]["app"]["version"] < 2:
        time.sleep(0.01)
    print(app.submit(Deposit()))

# Wrong in: 0.10.0
# Output:
# 100
# 197
