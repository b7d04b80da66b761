"""Customers with a secret, and a command that enqueues a task."""

from dataclasses import dataclass, field

from pydantic import SecretStr

from paxos import typed
from paxos.tasks import task


@dataclass
class Customer:
    name: str
    password: SecretStr


@dataclass
class Crm(typed.State):
    customers: dict[tuple[str, int], Customer] = field(default_factory=dict)
    writes: int = 0


@task
def greet(number: int) -> int:
    return number


@dataclass(frozen=True)
class Put(typed.Command[Crm, int]):
    number: int
    customer: Customer | None

    def apply(self, crm, at):
        if self.customer is None:
            del crm.customers["eu", self.number]
            greet.enqueue(self.number)
        else:
            crm.customers["eu", self.number] = self.customer
        crm.writes += 1
        return crm.writes


def machine():
    return typed.Machine(Crm, Put)
