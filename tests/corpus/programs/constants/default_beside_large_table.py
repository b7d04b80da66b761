"""A small default is changed, and a large price list only read."""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed

PRICES = {number: 10 * number for number in range(3000)}


@dataclass
class Bill:
    table: int
    amounts: list[int]


UNOPENED = Bill(0, [])


@dataclass
class App(typed.State):
    bills: dict[int, Bill] = field(default_factory=dict)


@dataclass(frozen=True)
class Order(typed.Command[App, list[int]]):
    table: int
    dish: int

    def apply(self, state, at):
        prices = PRICES
        bill = replace(state.bills.get(self.table, UNOPENED), table=self.table)
        bill.amounts.append(prices[self.dish])
        if bill.amounts[-1] > 100:
            raise paxos.CommandFailed("ask the manager")
        state.bills[self.table] = bill
        return bill.amounts


machines = {"app": lambda: typed.Machine(App, Order)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Order(1, 50))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Order(2, 3)))

# Wrong in: 0.8.0 0.10.0
# Output:
# ask the manager
# [30]
