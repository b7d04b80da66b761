"""Invariant 20: a version or a new command takes effect at one slot, and loses no data.

``VersionedWorkloadModel`` predicts every result of ``jepsen_like.workload.releases`` from the
chosen log alone. It shares no logic with the state machine or with ``paxos.core.serving.versions``.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from typing import Any

import msgpack

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.releases import (
    AUDIT_MACHINE,
    COUNTER_MODULUS,
    ERROR_TEXTS,
    RELEASE_ADDS_COMMAND,
    RELEASE_BAD_MIGRATION,
    RELEASE_DROPS_COMMAND,
    RELEASE_INITIAL,
    STOCK_MACHINE,
)
from paxos.codec import unpack_logged_batch
from paxos.core.ids import Slot
from paxos.core.messages import Activate, Submit
from paxos.core.serving.policy import POLICY_MACHINE
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.typed.requests.base import NOT_KNOWN


class VersionedWorkloadModel:
    """The reference for the versioned workload.

    Args:
        ledger: The chosen values.
        coverage: The coverage counters.

    Attributes:
        migration_slot: The slot of the migration to version 2, or 0.
        machine_added_slot: The slot that added the second state machine, or 0.
        undecodable_slots: By release, the slots that accepted a command which it cannot decode.
    """

    def __init__(self, ledger: ConsensusLedger, coverage: CoverageCounters) -> None:
        self.migration_slot: Slot = 0
        self.machine_added_slot: Slot = 0
        self.undecodable_slots: dict[int, set[Slot]] = {
            RELEASE_INITIAL: set(),
            RELEASE_DROPS_COMMAND: set(),
        }
        self._machine_set_epoch = 0
        self._consensus_ledger = ledger
        self._coverage = coverage
        self._last_slot: Slot = 0
        self._activation: Activate | None = None
        self._activation_slots: list[Slot] = []
        self._entries: list[Activate] = []
        self._schemas: list[tuple[int, dict[str, set[str]]]] = []  # version, fields by command
        self._history: dict[str, tuple[list[Slot], list[int]]] = {}

    def catch_up(self) -> int:
        """Read the newly chosen slots, and return the latest version."""
        while self._last_slot < self._consensus_ledger.chosen_through:
            slot = self._last_slot = self._last_slot + 1
            value = self._consensus_ledger.chosen[slot]
            if value.stamp is None:
                continue
            for entry in unpack_logged_batch(value.commands):
                if isinstance(entry, Activate) and entry.machine == ROSTER_NAME:
                    self._update_machine_set(entry, slot)
                    continue
                if isinstance(entry, Activate) and entry.machine == STOCK_MACHINE:
                    self._activate(entry, slot)
                text = "the first batch, in slot {}, does not set the version"
                require(self._activation is not None, 20, text, slot)
                if not isinstance(entry, Submit) or entry.machine == POLICY_MACHINE:
                    continue
                for command in entry.commands:
                    for number in self._incompatible_releases(command):
                        self.undecodable_slots[number].add(slot)
        return 1 if self._activation is None else self._activation.version

    def _update_machine_set(self, entry: Activate, slot: Slot) -> None:
        if entry.epoch == self._machine_set_epoch:
            self._machine_set_epoch += 1
            if AUDIT_MACHINE.encode() in entry.schema:
                self.machine_added_slot = slot

    def _activate(self, entry: Activate, slot: Slot) -> None:
        before = self._activation
        if entry.epoch != (0 if before is None else before.epoch + 1):
            if before is not None and entry[2:] != before[2:]:
                self._coverage.hit("outdated activation was ignored")
            return
        if before is not None and entry.version != before.version:
            text = "slot {} lowers the version from {} to {}"
            require(entry.version > before.version, 20, text, slot, before.version, entry.version)
            self.migration_slot = slot
        entry = self._activation = entry._replace(digest=b"")
        commands = json.loads(entry.schema)["commands"]
        fields = {name: set(each["fields"]["fields"]) for name, each in commands.items()}
        self._activation_slots.append(slot)
        self._entries.append(entry)
        self._schemas.append((entry.version, fields))

    def activation_at(self, slot: Slot) -> Activate | None:
        """Return the activation that is in force after a chosen slot."""
        self.catch_up()
        count = bisect_right(self._activation_slots, slot)
        return self._entries[count - 1] if count else None

    def first_batch(self) -> tuple[Slot, int]:
        """Return the slot of the cluster's first batch, and the oldest release that can run it."""
        version, accepted = self._schemas[0]
        oldest = (
            RELEASE_BAD_MIGRATION
            if version == 2
            else RELEASE_ADDS_COMMAND
            if "bonus" in accepted["Add"]
            else RELEASE_INITIAL
        )
        return self._activation_slots[0], oldest

    def _incompatible_releases(self, command: bytes) -> tuple[int, ...]:
        name, fields = msgpack.unpackb(command)
        if not fields.keys() <= self._schemas[-1][1].get(name, set()):
            return ()
        return (
            (RELEASE_INITIAL, RELEASE_DROPS_COMMAND)
            if name == "Double"
            else (RELEASE_INITIAL,)
            if "bonus" in fields
            else ()
        )

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Return the result that a command must have at its slot."""
        self.catch_up()
        version, accepted = self._schemas[bisect_right(self._activation_slots, at.slot) - 1]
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
        return 2 * count % COUNTER_MODULUS
    if name == "Add":
        return count + 1 + version + int(fields.get("bonus", 0))
    if count < fields["count"]:
        raise CommandFailed(ERROR_TEXTS[1])
    return count - int(fields["count"])


def normalize_error_text(data: bytes) -> bytes:
    """Replace the error text of release 1 with that of later releases, which is equally long."""
    return data.replace(ERROR_TEXTS[0].encode(), ERROR_TEXTS[1].encode())
