"""``match`` takes a union of records apart."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Card:
    number: str


@dataclass(frozen=True)
class Cash:
    cents: int


@dataclass
class App(typed.State):
    payments: list[Card | Cash] = field(default_factory=list)


@dataclass(frozen=True)
class Pay(typed.Command[App, str]):
    payment: Card | Cash

    def apply(self, state, at):
        state.payments.append(self.payment)
        match self.payment:
            case Card(number):
                return number[-4:]
            case Cash(cents=cents):
                return f"{cents / 100:.2f}"


machines = {"app": lambda: typed.Machine(App, Pay)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Pay(Card("12345678"))))
    print(app.submit(Pay(Cash(250))))

# Output:
# 5678
# 2.50
