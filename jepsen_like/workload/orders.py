"""A typed state machine whose commands take idempotency keys and enqueue tasks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from paxos.core.config import FEATURE_TASK_ISOLATION
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines import typed
from statemachines.typed.requests import outbox
from statemachines.typed.values.encoding import to_bytes

KINDS = ("mail", "ship")


@dataclass
class Orders(typed.State):
    """The number of orders that were placed."""

    count: int = 0


@dataclass(frozen=True)
class Place(typed.Command[Orders, int]):
    """Place an order, enqueue a task of each kind for it, and return its number."""

    item: int
    is_rejected: bool

    def apply(self, state: Orders, at: Stamp) -> int:
        """Enqueue before rejecting, so that the rejection has something to undo."""
        state.count += 1
        for kind in KINDS:
            outbox.enqueue(kind, b"%d" % state.count, to_bytes({}))
        if self.is_rejected:
            raise CommandFailed("rejected")
        return state.count


class NumberedOrders:
    """The machine for ``Orders``. Commands have a prefix of ``prefix_bytes``, which is ignored."""

    def __init__(self, prefix_bytes: int) -> None:
        self._prefix_bytes = prefix_bytes
        self.machine = typed.Machine(Orders, Place, check_determinism=False)

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply the command that follows the prefix."""
        if at.feature < FEATURE_TASK_ISOLATION:
            raise CommandFailed("too early")
        return self.machine.apply(command[self._prefix_bytes :], at)

    def query(self, query: bytes) -> bytes:
        """Run a query."""
        return self.machine.query(query)

    def snapshot(self) -> Iterable[bytes]:
        """Return a snapshot."""
        return self.machine.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot."""
        self.machine.restore(chunks)
