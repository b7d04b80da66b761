"""The typed machine to which simulated sites send commands."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import Final

from paxos import typed
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp
from statemachines.typed.requests import outbox
from statemachines.typed.values.encoding import to_bytes

SHOP: Final = "shop"
TASK_KIND: Final = "invoice"
TASK: Final = outbox.Entry(0, b"", to_bytes({}))
PATHS: Final = ("till", "vault")
"""The paths on which commands need the permission to write."""


class Behavior(StrEnum):
    """What a command does, beside recording its ID."""

    SUCCEEDS = "succeeds"
    RETURNS_ITS_SLOT = "returns its slot"
    """Its result differs whenever it is sent again."""
    IS_REJECTED = "is rejected"
    MAY_BE_REJECTED = "may be rejected"
    """It depends on the slot, so the outcome can differ when the command is sent again."""
    CRASHES = "crashes"
    ENQUEUES = "enqueues"
    NEEDS_A_GRANT = "needs a grant"
    FAILS_IN_NEEDS = "fails in needs"


REJECTION_REASONS: Final = {
    Behavior.IS_REJECTED: "sale {} is refused",
    Behavior.MAY_BE_REJECTED: "sale {} is refused",
    Behavior.CRASHES: "ZeroDivisionError",
    Behavior.FAILS_IN_NEEDS: "LookupError",
}
"""A part of the reason for each behavior that the cluster may reject, given the command's ID."""


@dataclass(frozen=True)
class Sale:
    """An applied command: its ID, its slot, and the UUID that it drew."""

    id: int
    slot: int
    uuid: str


@dataclass
class Shop(typed.State):
    """The applied commands, in order."""

    sales: list[Sale] = field(default_factory=list)


@dataclass(frozen=True)
class Sell(typed.Command[Shop, str]):
    """A command with an ID that is unique in the run. Its result names the ID."""

    id: int
    behavior: Behavior
    padding: str
    result_size: int

    def needs(self, _shop: Shop) -> Iterator[RequiredPermission]:
        """Require a permission, or fail."""
        if self.behavior == Behavior.FAILS_IN_NEEDS:
            raise LookupError
        yield RequiredPermission(
            "write", "vault" if self.behavior == Behavior.NEEDS_A_GRANT else "till"
        )

    def apply(self, shop: Shop, at: Stamp) -> str:
        """Record the ID first, so that a failure must roll it back."""
        shop.sales.append(Sale(self.id, at.slot, str(at.uuid())))
        is_unlucky = self.behavior == Behavior.MAY_BE_REJECTED and at.slot % 2
        if is_unlucky or self.behavior == Behavior.IS_REJECTED:
            raise CommandFailed(REJECTION_REASONS[self.behavior].format(self.id))
        if self.behavior == Behavior.CRASHES:
            raise ZeroDivisionError
        if self.behavior == Behavior.ENQUEUES:
            outbox.enqueue(TASK_KIND, TASK.payload, TASK.options)
        return self.result_at(at.slot)

    def result_at(self, slot: int) -> str:
        """Return the result of applying this command in a slot."""
        place = f" in slot {slot}" if self.behavior == Behavior.RETURNS_ITS_SLOT else ""
        return f"sale {self.id}{place}".ljust(self.result_size)


@dataclass(frozen=True)
class Refund(Sell):
    """A class that only the newer code has."""


class Code(IntEnum):
    """The programs of the cluster. Each runs the log of the earlier ones."""

    NO_SHOP = 0
    WITHOUT_REFUNDS = 1
    WITH_REFUNDS = 2


def build_machine(code: Code) -> typed.Machine[Shop]:
    """Return the shop of a program."""
    classes = (Sell, Refund) if code is Code.WITH_REFUNDS else (Sell,)
    return typed.Machine(Shop, *classes, check_determinism=False)
