"""Invariant 12: an independent model of the configuration store's change events.

Clients declare the effect of each command before sending it, and the log determines which commands
were applied. Together these give the events that a watch must deliver. The model does not use the
production state machine, because a second instance would share its bugs.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.workload.registers import EDGE_CONFIG


class KeyChange(NamedTuple):
    """A change to one key. ``value`` is None for a deletion."""

    revision: int
    key: str
    value: bytes | None

    def __str__(self) -> str:
        what = "is deleted" if self.value is None else f"is {self.value!r}"
        return f"{self.revision}: {self.key} {what}"


class CommandEffect(NamedTuple):
    """The declared effect of a conditional command.

    Attributes:
        key: The key that the condition tests, or "" if there is no condition.
        must_exist: Whether the key must exist or must be absent.
        then: The writes if the condition holds, by key. None deletes the key.
        otherwise: The writes if the condition does not hold.
    """

    key: str
    must_exist: bool
    then: dict[str, bytes | None]
    otherwise: dict[str, bytes | None]


class ChangeEventModel:
    """The expected change events so far.

    Attributes:
        revision: The latest revision.
    """

    def __init__(self) -> None:
        self.revision = 0
        self._effects: dict[bytes, CommandEffect] = {}
        self._existing_keys: set[str] = set()
        self._events: list[KeyChange] = []
        self._revisions: list[int] = []  # the revision of each entry in ``_events``

    def register_command(self, command: bytes, effect: CommandEffect) -> None:
        """Register a command's effect before the client sends it."""
        self._effects[command] = effect

    def on_executed(self, applied: AppliedCommand) -> None:
        """Append the events of an applied command."""
        if applied.machine != EDGE_CONFIG:
            return
        key, must_exist, then, otherwise = self._effects[applied.command]
        condition_met = not key or (key in self._existing_keys) == must_exist
        writes = then if condition_met else otherwise
        self.revision += bool(writes)
        for name, value in writes.items():
            if value is None:
                self._existing_keys.discard(name)
            else:
                self._existing_keys.add(name)
            self._events.append(KeyChange(self.revision, name, value))
            self._revisions.append(self.revision)

    def events_in_range(self, pattern: str, after: int, through: int) -> list[KeyChange]:
        """Return the events in revisions (after, through] for keys with prefix ``pattern``."""
        start, stop = (bisect_right(self._revisions, each) for each in (after, through))
        return [each for each in self._events[start:stop] if each.key.startswith(pattern)]
