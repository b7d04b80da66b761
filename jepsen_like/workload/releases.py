"""The releases of one typed state machine, which the simulator deploys and rolls back.

1. ``Add`` and ``Take`` on counters.
2. Adds the command ``Double`` and the field ``Add.bonus``, and rewords the error of ``Take``.
3. Retires ``Double``.
4. Version 2, in which ``Add`` is renamed and adds one more. Its migration raises. This release also
   brings a second state machine.
5. Corrects the migration, which turns the counters into records.
6. Drops the code of version 1.

Every command has a ``number``, because the simulator detects duplicates by comparing bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from paxos.core.state_machine import CommandFailed, Stamp, StateMachine
from statemachines import typed

STOCK_MACHINE = "stock"
"""The name of the state machine."""

AUDIT_MACHINE = "audit"
"""The name of the state machine that is added later."""

(
    RELEASE_INITIAL,
    RELEASE_ADDS_COMMAND,
    RELEASE_DROPS_COMMAND,
    RELEASE_BAD_MIGRATION,
    RELEASE_V1_AND_V2,
    RELEASE_V2_ONLY,
) = range(1, 7)
"""The releases. Only ``RELEASE_V1_AND_V2`` can run every log."""

ERROR_TEXTS = ("out of stock", "sold out now")
"""The error of ``Take`` in release 1, and in later releases."""

COUNTER_MODULUS = 1009
"""Keeps a doubled counter small."""


@dataclass
class Counts:
    """The state of version 1."""

    counts: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class FirstAdd(typed.Command[Counts, int], name="Add"):
    """Adds to a counter, in release 1."""

    number: int
    key: str

    def apply(self, state: Counts, at: Stamp) -> int:
        """Return the new count."""
        state.counts[self.key] = state.counts.get(self.key, 0) + 2
        return state.counts[self.key]


@dataclass(frozen=True)
class Add(typed.Command[Counts, int]):
    """Adds to a counter."""

    number: int
    key: str
    bonus: int = 0

    def apply(self, state: Counts, at: Stamp) -> int:
        """Return the new count."""
        state.counts[self.key] = state.counts.get(self.key, 0) + 2 + self.bonus
        return state.counts[self.key]


@dataclass(frozen=True)
class Take(typed.Command[Counts, int]):
    """Subtracts from a counter, unless that would make it negative."""

    number: int
    key: str
    count: int

    def apply(self, state: Counts, at: Stamp) -> int:
        """Return the new count."""
        if state.counts.get(self.key, 0) < self.count:
            raise CommandFailed(ERROR_TEXTS[type(self) is Take])
        state.counts[self.key] -= self.count
        return state.counts[self.key]


@dataclass(frozen=True)
class FirstTake(Take, name="Take"):
    """``Take`` with the wording of release 1."""


@dataclass(frozen=True)
class Double(typed.Command[Counts, int]):
    """Doubles a counter."""

    number: int
    key: str

    def apply(self, state: Counts, at: Stamp) -> int:
        """Return the new count."""
        state.counts[self.key] = 2 * state.counts.get(self.key, 0) % COUNTER_MODULUS
        return state.counts[self.key]


@dataclass(frozen=True)
class Count(typed.Query[Counts, int]):
    """Reads a counter."""

    key: str

    def answer(self, state: Counts) -> int:
        """Return the count."""
        return state.counts.get(self.key, 0)


@dataclass(frozen=True)
class Item:
    """A counter in version 2, with the slot that last changed or migrated it."""

    count: int = 0
    slot: int = 0


@dataclass
class Items:
    """The state of version 2."""

    items: dict[str, Item] = field(default_factory=dict)

    def count(self, key: str) -> int:
        """Return a counter."""
        return self.items.get(key, Item()).count

    def put(self, key: str, count: int, at: Stamp) -> int:
        """Set a counter, and return it."""
        self.items[key] = Item(count, at.slot)
        return count


@dataclass(frozen=True)
class Restock(typed.Command[Items, int], name="Add"):
    """``Add`` in version 2."""

    number: int
    key: str
    extra: int = typed.field(name="bonus", default=0)

    def apply(self, state: Items, at: Stamp) -> int:
        """Return the new count."""
        return state.put(self.key, state.count(self.key) + 3 + self.extra, at)


@dataclass(frozen=True)
class TakeItems(typed.Command[Items, int], name="Take"):
    """``Take`` in version 2."""

    number: int
    key: str
    count: int

    def apply(self, state: Items, at: Stamp) -> int:
        """Return the new count."""
        if state.count(self.key) < self.count:
            raise CommandFailed(ERROR_TEXTS[1])
        return state.put(self.key, state.count(self.key) - self.count, at)


@dataclass(frozen=True)
class CountItems(typed.Query[Items, int], name="Count"):
    """``Count`` in version 2."""

    key: str

    def answer(self, state: Items) -> int:
        """Return the count."""
        return state.count(self.key)


def _migrate(old: Counts, at: Stamp) -> Items:
    return Items({key: Item(count, at.slot) for key, count in old.counts.items()})


def _failing_migration(old: Counts, at: Stamp) -> Items:
    raise KeyError("count")


class Audit:
    """Stores the slot at which its timer fires. Replicas differ unless they add it at one slot."""

    def __init__(self) -> None:
        self._slot = 0

    def due(self) -> int | None:
        """Ask for the next batch, once."""
        return None if self._slot else 0

    def pass_time(self, at: Stamp) -> None:
        """Store the slot."""
        self._slot = at.slot

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Return the slot."""
        return self.query(command)

    def query(self, query: bytes) -> bytes:
        """Return the slot."""
        return b"%d" % self._slot

    def snapshot(self) -> list[bytes]:
        """Return the state."""
        return [self.query(b"")]

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state."""
        self._slot = int(b"".join(chunks))


def machines_for_release(number: int) -> dict[str, StateMachine]:
    """Return the state machines of a release."""
    return {
        STOCK_MACHINE: release(number),
        **({AUDIT_MACHINE: Audit()} if number >= RELEASE_BAD_MIGRATION else {}),
    }


def release(number: int) -> typed.Machine[Any]:
    """Return a new state machine with the code of a release."""
    if number == RELEASE_INITIAL:
        return typed.Machine(Counts, FirstAdd, FirstTake, Count)
    if number == RELEASE_ADDS_COMMAND:
        return typed.Machine(Counts, Add, Take, Double, Count)
    if number == RELEASE_DROPS_COMMAND:
        return typed.Machine(Counts, Add, Take, Count)
    requests = (Restock, TakeItems, CountItems)  # version 2 retires Double
    if number < RELEASE_V2_ONLY:
        migrate = _failing_migration if number == RELEASE_BAD_MIGRATION else _migrate
        return typed.Machine(
            Items, *requests, version=2, previous=release(RELEASE_ADDS_COMMAND), migrate=migrate
        )
    return typed.Machine(Items, *requests, version=2, oldest_version=2)
