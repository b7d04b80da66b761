"""The version of each state machine that is in force, as replicated state.

Only an ``Activate`` entry in the log changes it, so every replica switches at the same slot, also
in a replay. ``paxos.core.activation`` decides when the leader writes one. The rules:

1. An entry applies only if it was derived from the entry in force. Duplicates and the entries of
   a deposed leader are ignored.
2. A new cluster starts at the version that its first batch names. Without such an entry, a state
   machine is at version 1, as it is in every cluster below feature level 6.
3. A node never guesses. If its code cannot run what is in force, it raises ``MachineIncompatible``
   and stops before it applies anything differently from its peers.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from paxos.core.errors import ConfigurationInvalid, MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.messages import Activate, Support
from paxos.core.state_machine import (
    Described,
    Stamp,
    StateMachine,
    migrate,
    supported_versions,
)

VERSIONS = ".versions"
"""The name of the snapshot section. It is omitted until the first activation."""

SCHEMA_BYTES_MAX = 2 * 1024 * 1024
"""The limit for all schemas of a node. They must fit in one frame beside a full batch."""

CHANGES_KEPT = 64
"""The number of recent activation slots that are remembered for catch-up."""

_ENTRY = struct.Struct(">QQH")  # epoch, version, length of the name; the name and schema follow
_SLOT = struct.Struct(">Q")

# A msgpack array of one byte string. A client cannot forge it, because the leader wraps each
# client frame in a byte string.
_IN_BATCH = struct.Struct(">BBI")


class Active(NamedTuple):
    """The activation that is in force for a state machine, and the slot that applied it."""

    entry: Activate
    slot: Slot


class Versions:
    """The versions in force, and what this node's code supports.

    Args:
        machines: State machines by name, in their initial state.

    Attributes:
        supported: What the code supports, for each typed or versioned state machine.
        active: The activation in force, for each state machine that has had one.
        migrated_at: The last slot at which this node ran a migration, or 0.

    Raises:
        ConfigurationInvalid: A version is invalid, or the schemas are too large.
    """

    def __init__(self, machines: Mapping[str, StateMachine]) -> None:
        self._machines = machines
        self._described = {n: m for n, m in machines.items() if isinstance(m, Described)}
        self.supported: dict[str, Support] = {}
        for name, machine in machines.items():
            schema = self._described[name].describe() if name in self._described else b""
            support = Support(name, *supported_versions(machine), schema)
            if schema or support.newest > 1:
                self.supported[name] = support
        size = sum(len(support.schema) for support in self.supported.values())
        if size > SCHEMA_BYTES_MAX:
            raise ConfigurationInvalid(
                f"the schemas of the state machines take {size} bytes, and the limit is"
                f" {SCHEMA_BYTES_MAX}: delete the code of versions that are no longer in force"
            )
        self.active: dict[str, Active] = {}
        self.migrated_at: Slot = 0
        self._changes: deque[Slot] = deque(maxlen=CHANGES_KEPT)

    def of(self, machine: str) -> int:
        """Return the version in force."""
        active = self.active.get(machine)
        return 1 if active is None else active.entry.version

    def next_epoch(self, machine: str) -> int:
        """Return the epoch that the next activation needs, unless it is in the first batch."""
        active = self.active.get(machine)
        return 1 if active is None else active.entry.epoch + 1

    def described(self, machine: str) -> Described | None:
        """Return a state machine if it has a schema."""
        return self._described.get(machine)

    def changed_between(self, after: Slot, through: Slot) -> bool:
        """Whether a slot in this range changed a version or schema of a running cluster."""
        return any(after < slot <= through for slot in self._changes)

    # --- applying the log ---

    def start(self, submissions: Iterable[object], at: Stamp) -> None:
        """Put each state machine at its initial version, before the first batch is applied."""
        for entry in submissions:
            if isinstance(entry, Activate) and not entry.epoch and entry.machine in self._machines:
                self.active.setdefault(entry.machine, Active(entry, at.slot))
        for name in self._machines:
            self.adopt(name, at.slot)
            if name in self.supported and name not in self._described:
                # A new hand-written instance is at its oldest version.
                self._migrate(name, self.supported[name].oldest, at)

    def activate(self, entry: Activate, at: Stamp) -> None:
        """Apply an activation entry, unless it is outdated."""
        name, before = entry.machine, self.of(entry.machine)
        if name not in self._machines or entry.epoch != self.next_epoch(name):
            return
        if entry.version < before:
            return
        self.active[name] = Active(entry, at.slot)
        self._changes.append(at.slot)
        self._check_range(name, at.slot)
        if entry.version > before:
            self._migrate(name, before, at)
            self.migrated_at = at.slot
        self.adopt(name, at.slot)

    def adopt(self, name: str, slot: Slot) -> None:
        """Check that the code can run what is in force, and switch the state machine to it.

        Raises:
            MachineIncompatible: The code cannot run it.
        """
        self._check_range(name, slot)
        active = self.active.get(name)
        schema = b"" if active is None else active.entry.schema
        if name in self._described:
            try:
                self._described[name].adopt(self.of(name), schema)
            except MachineIncompatible as error:
                raise incompatible(name, slot, str(error)) from None
        elif schema:
            raise incompatible(name, slot, "it is a typed state machine, and this code is not")

    def _check_range(self, name: str, slot: Slot) -> None:
        version = self.of(name)
        oldest, newest = supported_versions(self._machines[name])
        if version > newest:
            raise incompatible(
                name,
                slot,
                f"version {version} is in force, and this code supports only up to version"
                f" {newest}. A version cannot be rolled back: deploy the newer code",
            )
        if version < oldest:
            raise incompatible(
                name,
                slot,
                f"that slot needs version {version}, and this code supports only version {oldest}"
                f" and later. Deploy code that supports both, wait until version {oldest} is in"
                " force, and run `paxos snapshot` on every node",
            )

    def _migrate(self, name: str, before: int, at: Stamp) -> None:
        try:
            migrate(self._machines[name], before, self.of(name), at)
        except MemoryError:
            raise
        except Exception as error:
            # Continuing at the old version is not safe: corrected code would replay this slot
            # differently.
            why = (
                f"the migration to version {self.of(name)} raised {error!r}. Correct the migration"
                " and start the node again"
            )
            raise incompatible(name, at.slot, why) from error

    # --- snapshots ---

    def capture(self) -> list[bytes]:
        """Return the chunks of the snapshot section, one for each activated state machine."""
        return [_SLOT.pack(slot) + encode(entry) for entry, slot in sorted(self.active.values())]

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the activations. Call ``adopt`` for each state machine afterwards."""
        self.active = {each.entry.machine: each for each in _actives(chunks)}
        self._changes.extend(each.slot for each in self.active.values() if each.entry.epoch)


def incompatible(machine: str, slot: Slot, why: str) -> MachineIncompatible:
    """Return the error that stops a node whose code cannot run a state machine."""
    return MachineIncompatible(
        f"this code cannot run state machine {machine!r} at slot {slot}: {why}. No data was lost"
    )


def _actives(chunks: Iterable[bytes]) -> Iterator[Active]:
    for chunk in chunks:
        yield Active(decode(chunk[_SLOT.size :]), _SLOT.unpack_from(chunk)[0])


def encode(entry: Activate) -> bytes:
    """Encode an activation."""
    name = entry.machine.encode()
    return _ENTRY.pack(entry.epoch, entry.version, len(name)) + name + entry.schema


def decode(data: bytes) -> Activate:
    """Decode an activation.

    Raises:
        ValueError: The data is malformed.
    """
    if len(data) < _ENTRY.size:
        raise ValueError("an activation is truncated")
    epoch, version, length = _ENTRY.unpack_from(data)
    end = _ENTRY.size + length
    if len(data) < end or not version:
        raise ValueError("an activation is malformed")
    return Activate(data[_ENTRY.size : end].decode(), epoch, version, data[end:])


def for_batch(entry: Activate) -> bytes:
    """Encode an activation as an item of a batch. ``paxos.codec.unpack_batch`` decodes it."""
    data = encode(entry)
    return _IN_BATCH.pack(0x91, 0xC6, len(data)) + data
