"""Invariant 20: a version or a new command takes effect at one slot, and loses no data.

``StockModel`` predicts every result of ``jepsen_like.workload.releases`` from the chosen log alone.
It shares no logic with the state machine or with ``paxos.core.serving.versions``.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from typing import Any

import msgpack

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.releases import (
    AUDIT,
    ERROR_TEXTS,
    EXTENDED,
    FIRST,
    FLAWED,
    MODULUS,
    RETIRED,
    STOCK,
)
from paxos.codec import unpack_batch
from paxos.core.ids import Slot
from paxos.core.messages import Activate, Submit
from paxos.core.serving.roster import ROSTER
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.typed import NOT_KNOWN


class StockModel:
    """The reference for the versioned workload.

    Args:
        ledger: The chosen values.
        coverage: The coverage counters.

    Attributes:
        switched_at: The slot of the migration to version 2, or 0.
        added_at: The slot that added the second state machine, or 0.
        unreadable: By release, the slots that accepted a command which it cannot decode.
    """

    def __init__(self, ledger: Ledger, coverage: CoverageCounters) -> None:
        self.switched_at: Slot = 0
        self.added_at: Slot = 0
        self.unreadable: dict[int, set[Slot]] = {FIRST: set(), RETIRED: set()}
        self._rosters = 0
        self._ledger = ledger
        self._coverage = coverage
        self._through: Slot = 0
        self._active: Activate | None = None
        self._changed_at: list[Slot] = []
        self._entries: list[Activate] = []
        self._accepted: list[tuple[int, dict[str, set[str]]]] = []  # version, fields by command
        self._history: dict[str, tuple[list[Slot], list[int]]] = {}

    def catch_up(self) -> int:
        """Read the newly chosen slots, and return the latest version."""
        while self._through < self._ledger.chosen_through:
            slot = self._through = self._through + 1
            value = self._ledger.chosen[slot]
            if value.stamp is None:
                continue
            for entry in unpack_batch(value.commands):
                if isinstance(entry, Activate) and entry.machine == ROSTER:
                    self._set_roster(entry, slot)
                    continue
                if isinstance(entry, Activate) and entry.machine == STOCK:
                    self._activate(entry, slot)
                text = "the first batch, in slot {}, does not set the version"
                require(self._active is not None, 20, text, slot)
                for command in entry.commands if isinstance(entry, Submit) else ():
                    for number in self._releases_without(command):
                        self.unreadable[number].add(slot)
        return 1 if self._active is None else self._active.version

    def _set_roster(self, entry: Activate, slot: Slot) -> None:
        if entry.epoch == self._rosters:
            self._rosters += 1
            if AUDIT.encode() in entry.schema:
                self.added_at = slot

    def _activate(self, entry: Activate, slot: Slot) -> None:
        before = self._active
        if entry.epoch != (0 if before is None else before.epoch + 1):
            if before is not None and entry[2:] != before[2:]:
                self._coverage.hit("outdated activation was ignored")
            return
        if before is not None and entry.version != before.version:
            text = "slot {} lowers the version from {} to {}"
            require(entry.version > before.version, 20, text, slot, before.version, entry.version)
            self.switched_at = slot
        entry = self._active = entry._replace(digest=b"")
        commands = json.loads(entry.schema)["commands"]
        fields = {name: set(each["fields"]["fields"]) for name, each in commands.items()}
        self._changed_at.append(slot)
        self._entries.append(entry)
        self._accepted.append((entry.version, fields))

    def entry_at(self, slot: Slot) -> Activate | None:
        """Return the activation that is in force after a chosen slot."""
        self.catch_up()
        count = bisect_right(self._changed_at, slot)
        return self._entries[count - 1] if count else None

    def first_batch(self) -> tuple[Slot, int]:
        """Return the slot of the cluster's first batch, and the oldest release that can run it."""
        version, accepted = self._accepted[0]
        oldest = FLAWED if version == 2 else EXTENDED if "bonus" in accepted["Add"] else FIRST
        return self._changed_at[0], oldest

    def _releases_without(self, command: bytes) -> tuple[int, ...]:
        name, fields = msgpack.unpackb(command)
        if not fields.keys() <= self._accepted[-1][1].get(name, set()):
            return ()
        return (FIRST, RETIRED) if name == "Double" else (FIRST,) if "bonus" in fields else ()

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Return the result that a command must have at its slot."""
        self.catch_up()
        version, accepted = self._accepted[bisect_right(self._changed_at, at.slot) - 1]
        text = "slot {} is applied at version {}, but the log has activated version {}"
        require(at.version == version, 20, text, at.slot, at.version, version)
        name, fields = msgpack.unpackb(command)
        if not fields.keys() <= accepted.get(name, set()):
            self._coverage.hit("command was refused until every member knew it")
            detail = f": {name} has no field 'bonus'" if name in accepted else ""
            raise CommandFailed(NOT_KNOWN + detail)
        slots, counts = self._history.setdefault(fields["key"], ([0], [0]))
        counts.append(_next_count(counts[-1], name, fields, version))
        slots.append(at.slot)
        result: bytes = msgpack.packb(counts[-1])
        return result

    def count_at(self, key: str, slot: Slot) -> int:
        """Return a counter as of a slot."""
        slots, counts = self._history.get(key, ([0], [0]))
        return counts[bisect_right(slots, slot) - 1]


def _next_count(count: int, name: str, fields: dict[str, Any], version: int) -> int:
    if name == "Double":
        return 2 * count % MODULUS
    if name == "Add":
        return count + 1 + version + int(fields.get("bonus", 0))
    if count < fields["count"]:
        raise CommandFailed(ERROR_TEXTS[1])
    return count - int(fields["count"])


def normalize_error_text(data: bytes) -> bytes:
    """Replace the error text of release 1 with that of later releases, which is equally long."""
    return data.replace(ERROR_TEXTS[0].encode(), ERROR_TEXTS[1].encode())
