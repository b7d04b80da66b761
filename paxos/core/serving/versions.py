"""The version of each state machine that is in force, as replicated state.

Only an ``Activate`` entry in the log changes it, so every replica switches at the same slot, also
in a replay. ``paxos.core.serving.version_activation`` decides when the leader writes one. The
rules:

1. An entry applies only if it was derived from the entry in force. Duplicates and the entries of
   a deposed leader are ignored.
2. A new cluster starts at the version that its first batch names. Without such an entry, a state
   machine is at version 1, as it is in every cluster below feature level 6.
3. A node never guesses. If its code cannot run what is in force, it raises ``MachineIncompatible``
   and stops before it applies anything differently from its peers.
4. A state machine that is added later starts at the version that the same batch names; see
   ``paxos.core.serving.roster``.
5. A built-in state machine runs with the limits in the roster, whatever its constructor was given.
   Only while the roster has none, as below feature level 10, do the constructor's limits apply.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple, Protocol, runtime_checkable

from paxos.core.errors import ConfigurationInvalid, MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.machine_hooks import read_hook
from paxos.core.messages import Activate, Rehearse, Support, VersionEntry
from paxos.core.serving.hooks import as_exception, compared_chunks, raise_if_fatal, read_snapshot
from paxos.core.serving.roster import ROSTER_NAME, decode_roster, decode_roster_limits
from paxos.core.state_machine import (
    MIGRATION_CHECK_BYTES,
    HasSchema,
    Stamp,
    StateMachine,
    migrate,
    supported_versions,
)

VERSIONS_SECTION = ".versions"
"""The name of the snapshot section. It is omitted until the first activation."""

SCHEMA_BYTES_MAX = 2 * 1024 * 1024
"""The limit for all schemas of a node. They must fit in one frame beside a full batch."""

ACTIVATION_BATCH_PREFIX = b"\x92"
"""The first byte, after the random ones, of a batch that holds an activation with a digest."""

SKIPPED_MIGRATION_HINT = (
    "raise version=, move that migration to the new version, and deploy;"
    " see docs/develop/changing-code.md"
)

_SAME_CODE_HINT = "That version is already in force: deploy the code that the cluster migrated with"

# Epoch, version, length of the name; the name and schema follow.
_ENTRY_HEADER_STRUCT = struct.Struct(">QQH")
_SLOT_STRUCT = struct.Struct(">Q")

_VERSION_STRUCT = struct.Struct(">Q")
_MSGPACK_BIN_HEADER = struct.Struct(">BI")


@runtime_checkable
class HasLimits(Protocol):
    """The internal interface of built-in state machines, whose limits affect their results.

    Encoded limits are UTF-8, and otherwise opaque to the core.
    """

    def _describe_limits(self) -> bytes:
        """Return the limits that the constructor was given."""

    def _adopt_limits(self, limits: bytes) -> None:
        """Enforce ``limits``, or those of the constructor if it is empty.

        Raises:
            MachineIncompatible: This code cannot read them.
        """

    def _update_retention(self, replaced: bytes) -> None:
        """Copy the retention limit into the state, unless a command has set another retention.

        This changes replicated state, so it runs only at the slot that changes the limits.

        Args:
            replaced: The previous limits, or empty if the state machine starts at this slot.
        """


class ActiveVersion(NamedTuple):
    """The activation that is in force for a state machine, and the slot that applied it."""

    entry: Activate
    slot: Slot


class PreparedMigration(NamedTuple):
    """A final rehearsal's result. It is the new state only if ``slot`` activates ``version``."""

    slot: Slot
    feature: int
    version: int
    install: Callable[[], None]


class ResultHash:
    """The digest of a migrated state's snapshot, or of its first ``bytes_max`` bytes."""

    def __init__(self, bytes_max: int | None) -> None:
        self._hash = blake2b(digest_size=16)
        self._bytes_left = bytes_max

    def read(self, chunks: Iterator[bytes], size: int) -> bool:
        """Hash about ``size`` more bytes, and return whether the digest is complete."""
        for chunk in compared_chunks(chunks):
            self._hash.update(chunk[: self._bytes_left])
            if self._bytes_left is not None:
                self._bytes_left -= len(chunk)
                if self._bytes_left <= 0:
                    break
            size -= len(chunk)
            if size <= 0:
                return False
        return True

    def digest(self) -> bytes:
        """Return the digest."""
        return self._hash.digest()


class VersionRegistry:
    """The versions in force, and what this node's code supports.

    Args:
        machines: State machines by name, in their initial state.

    Attributes:
        machines: The constructor argument.
        running: Those of them that the roster names, or all if there is no roster.
        on_roster_changed: Called when ``running`` has been replaced.
        on_adopted: Called when a typed state machine has switched to a schema.
        supported: What the code supports, for each typed or versioned state machine.
        active: The activation in force, for each state machine that has had one.
        configured_limits: The limits in this node's code, for each built-in state machine.
        limits: The limits in force, for each state machine that has them in the roster.
        on_rehearse: Receives each ``Rehearse`` entry. A replay leaves it unset, and skips them.
        rehearsal_digests: The slot and digest of each migration that this process has finally
            rehearsed.
        prepared_migrations: The results of those rehearsals, until the next slot.
        verify_migrations: Whether to check any other migration against the digest in its
            activation.
        changed_at: The last slot that changed a version or schema of a running cluster, or 0.

    Raises:
        ConfigurationInvalid: A version is invalid, or the schemas are too large.
    """

    def __init__(self, machines: Mapping[str, StateMachine]) -> None:
        self.machines = self.running = machines
        self.on_roster_changed: Callable[[], None] = lambda: None
        self.on_adopted: Callable[[], None] = lambda: None
        self._typed_machines = {n: m for n, m in machines.items() if isinstance(m, HasSchema)}
        self.supported: dict[str, Support] = {}
        for name, machine in machines.items():
            schema = self._typed_machines[name].describe() if name in self._typed_machines else b""
            support = Support(name, *supported_versions(machine), schema)
            if schema or support.newest > 1:
                self.supported[name] = support
        size = sum(len(support.schema) for support in self.supported.values())
        if size > SCHEMA_BYTES_MAX:
            raise ConfigurationInvalid(
                f"the schemas of the state machines take {size} bytes, and the limit is"
                f" {SCHEMA_BYTES_MAX}: delete the code of versions that are no longer in force"
            )
        self.active: dict[str, ActiveVersion] = {}
        self._limited_machines = {n: m for n, m in machines.items() if isinstance(m, HasLimits)}
        self.configured_limits = {
            name: machine._describe_limits() for name, machine in self._limited_machines.items()
        }
        self.limits: dict[str, bytes] = {}
        self.on_rehearse: Callable[[Rehearse], None] | None = None
        self.rehearsal_digests: dict[str, tuple[Slot, bytes]] = {}
        self.prepared_migrations: dict[str, PreparedMigration] = {}
        self.verify_migrations = True
        self.changed_at: Slot = 0

    def version_of(self, machine: str) -> int:
        """Return the version in force."""
        active = self.active.get(machine)
        return 1 if active is None else active.entry.version

    def next_epoch(self, machine: str) -> int:
        """Return the epoch that the next activation needs, unless it is in the first batch."""
        active = self.active.get(machine)
        return 1 if active is None else active.entry.epoch + 1

    def typed_machine(self, machine: str) -> HasSchema | None:
        """Return a state machine if it has a schema."""
        return self._typed_machines.get(machine)

    def skipped_migrations(self, machine: str) -> Sequence[int]:
        """Return the versions that took effect without the migration that this code has."""
        return list(read_hook(self._typed_machines.get(machine), "_skipped_migrations"))

    def outdated_machines(self) -> list[str]:
        """Return the typed state machines whose schema selects rules below ``FEATURE_MIN``."""
        machines = self._typed_machines.items()
        return [name for name, each in machines if read_hook(each, "_has_old_rules")]

    # --- applying the log ---

    def start(self, submissions: Iterable[object], at: Stamp) -> None:
        """Put each state machine at its initial version, before the first batch is applied."""
        entries = _initial_entries(submissions)
        if ROSTER_NAME in entries:
            self.active.setdefault(ROSTER_NAME, ActiveVersion(entries[ROSTER_NAME], at.slot))
            self._read_limits()
            self.sync_roster(at.slot, has_started=False)
        self._start_machines(self.running, entries, at)

    def _start_machines(
        self, names: Iterable[str], entries: Mapping[str, Activate], at: Stamp
    ) -> None:
        for name in names:
            if name in entries:
                self.active.setdefault(name, ActiveVersion(entries[name], at.slot))
            self.adopt(name, at.slot)
            if name in self.limits and name in self._limited_machines:
                # A snapshot that precedes the first batch has the retention of its node's code.
                self._limited_machines[name]._update_retention(b"")
            if name in self.supported and name not in self._typed_machines:
                # A new hand-written instance is at its oldest version.
                self._migrate(name, self.supported[name].oldest, at)

    def sync_roster(self, slot: Slot, *, has_started: bool) -> None:
        """Run the state machines that the roster in force names, if there is one.

        Args:
            slot: The current slot.
            has_started: Whether the running state machines may have left their initial state.

        Raises:
            MachineIncompatible: The code lacks one, or has already run one that is not named.
        """
        if ROSTER_NAME not in self.active:
            return
        names = decode_roster(self.active[ROSTER_NAME].entry)
        for name in names:
            if name not in self.machines:
                reason = (
                    f"the cluster runs it, and this node has only: {', '.join(self.machines)}. A"
                    " state machine cannot be renamed or removed: deploy code that has it"
                )
                raise make_incompatibility_error(name, slot, reason)
        for name in self.running if has_started else ():
            if name not in names:
                reason = (
                    "it is new, and this node's log begins before the upgrade to feature level 8."
                    " Start the node once without it, and run `paxos snapshot`"
                )
                raise make_incompatibility_error(name, slot, reason)
        self.running = {name: self.machines[name] for name in names}
        self.on_roster_changed()

    def apply(self, entry: VersionEntry, at: Stamp, batch: Iterable[object] = ()) -> None:
        """Apply an entry of the leader from ``batch``. An outdated activation is ignored."""
        if isinstance(entry, Rehearse):
            if self.on_rehearse is not None:
                self.on_rehearse(entry)
            return
        name, before = entry.machine, self.version_of(entry.machine)
        if name not in (ROSTER_NAME, *self.running) or entry.epoch != self.next_epoch(name):
            return
        if entry.version < before:
            return
        self.active[name] = ActiveVersion(entry._replace(digest=b""), at.slot)
        self.changed_at = at.slot
        if name == ROSTER_NAME:
            added = [each for each in decode_roster(entry) if each not in self.running]
            self.sync_roster(at.slot, has_started=True)
            self._change_limits(at.slot)
            self._start_machines(added, _initial_entries(batch), at)
            return
        self._check_version_range(name, at.slot)
        was_rehearsed = self.rehearsal_digests.get(name) == (at.slot, entry.digest)
        prepared = self.prepared_migrations.pop(name, None)
        # That rehearsal has ended the previous slot, so it had exactly this state and stamp.
        if was_rehearsed and prepared and prepared[:3] == (at.slot, at.feature, entry.version):
            prepared.install()
        elif entry.version > before:
            self._migrate(name, before, at)
        self.adopt(name, at.slot)
        if self.verify_migrations and entry.digest and not was_rehearsed:
            self._verify_migration(entry, at.slot)

    def _read_limits(self) -> None:
        active = self.active.get(ROSTER_NAME)
        self.limits = {} if active is None else decode_roster_limits(active.entry)

    def _change_limits(self, slot: Slot) -> None:
        replaced = self.limits
        self._read_limits()
        for name, machine in self._limited_machines.items():
            self._adopt_limits(name, slot)
            if name in replaced:
                machine._update_retention(replaced[name])

    def _adopt_limits(self, name: str, slot: Slot) -> None:
        try:
            self._limited_machines[name]._adopt_limits(self.limits.get(name, b""))
        except MachineIncompatible as error:
            raise make_incompatibility_error(name, slot, str(error)) from None

    def apply_rehearsed_activation(self, submissions: Iterable[object], at: Stamp) -> None:
        """Apply a rehearsed activation, before its batch advances the time and fires timers.

        The migration then gets the state and stamp of its final rehearsal. Later in the batch, the
        entry is ignored as a duplicate.
        """
        for entry in (each for each in submissions if isinstance(each, Activate)):
            self.apply(entry, at)

    def _verify_migration(self, entry: Activate, slot: Slot) -> None:
        """Check a migration that this process has not rehearsed. Its code may have changed."""
        result = ResultHash(MIGRATION_CHECK_BYTES)
        try:
            result.read(read_snapshot(self.machines[entry.machine]), MIGRATION_CHECK_BYTES)
        except Exception as error:
            raise_if_fatal(error)
            reason = f"the result of the migration to version {entry.version} cannot be stored"
            raise make_incompatibility_error(
                entry.machine, slot, f"{reason}: {error!r}. {_SAME_CODE_HINT}"
            ) from error
        if result.digest() != entry.digest:
            reason = (
                f"the migration to version {entry.version} gives a different result in this code"
            )
            raise make_incompatibility_error(entry.machine, slot, f"{reason}. {_SAME_CODE_HINT}")

    def adopt(self, name: str, slot: Slot) -> None:
        """Check that the code can run what is in force, and switch the state machine to it.

        Raises:
            MachineIncompatible: The code cannot run it.
        """
        self._check_version_range(name, slot)
        if name in self._limited_machines:
            self._adopt_limits(name, slot)
        active = self.active.get(name)
        schema = b"" if active is None else active.entry.schema
        if name in self._typed_machines:
            try:
                self._typed_machines[name].adopt(self.version_of(name), schema)
            except MachineIncompatible as error:
                raise make_incompatibility_error(name, slot, str(error)) from None
            self.on_adopted()
        elif schema:
            raise make_incompatibility_error(
                name, slot, "it is a typed state machine, and this code is not"
            )

    def _check_version_range(self, name: str, slot: Slot) -> None:
        version = self.version_of(name)
        oldest, newest = supported_versions(self.machines[name])
        if version > newest:
            raise make_incompatibility_error(
                name,
                slot,
                f"version {version} is in force, and this code supports only up to version"
                f" {newest}. A version cannot be rolled back: deploy the newer code",
            )
        if version < oldest:
            raise make_incompatibility_error(
                name,
                slot,
                f"that slot needs version {version}, and this code supports only version {oldest}"
                f" and later. Deploy code that supports both, wait until version {oldest} is in"
                " force, and run `paxos snapshot` on every node",
            )

    def _migrate(self, name: str, old_version: int, at: Stamp) -> None:
        at = at._for_purpose(f"migration of {name}")
        try:
            migrate(self.machines[name], old_version, self.version_of(name), at)
        except BaseException as failure:  # noqa: BLE001 - raised as the cause
            error = as_exception(failure)
            # Continuing at the old version is not safe: corrected code would replay this slot
            # differently.
            reason = (
                f"the migration to version {self.version_of(name)} raised {error!r}. Correct"
                " the migration"
                " and start the node again"
            )
            raise make_incompatibility_error(name, at.slot, reason) from error

    # --- snapshots ---

    def capture(self) -> list[bytes]:
        """Return the chunks of the snapshot section, one for each activated state machine."""
        return [
            _SLOT_STRUCT.pack(slot) + encode(entry) for entry, slot in sorted(self.active.values())
        ]

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the activations. Call ``sync_roster`` and ``adopt`` afterwards."""
        self.active = {each.entry.machine: each for each in _decode_active_versions(chunks)}
        self._read_limits()
        changes = (each.slot for each in self.active.values() if each.entry.epoch)
        self.changed_at = max(changes, default=0)


def make_incompatibility_error(machine: str, slot: Slot, reason: str) -> MachineIncompatible:
    """Return the error that stops a node whose code cannot run a state machine."""
    return MachineIncompatible(
        f"this code cannot run state machine {machine!r} at slot {slot}: {reason}. No data was lost"
    )


def describe_skipped_migration(machine: str, version: int) -> str:
    """Return the report of a migration that was added to a version which is already in force."""
    return (
        f"the migration of state machine {machine} to version {version} will never run, because"
        " that version took effect without it"
    )


def _initial_entries(batch: Iterable[object]) -> dict[str, Activate]:
    return {each.machine: each for each in batch if isinstance(each, Activate) and not each.epoch}


def _decode_active_versions(chunks: Iterable[bytes]) -> Iterator[ActiveVersion]:
    for chunk in chunks:
        yield ActiveVersion(decode(chunk[_SLOT_STRUCT.size :]), _SLOT_STRUCT.unpack_from(chunk)[0])


def encode(entry: Activate) -> bytes:
    """Encode an activation."""
    name = entry.machine.encode()
    return _ENTRY_HEADER_STRUCT.pack(entry.epoch, entry.version, len(name)) + name + entry.schema


def decode(data: bytes) -> Activate:
    """Decode an activation.

    Raises:
        ValueError: The data is malformed.
    """
    if len(data) < _ENTRY_HEADER_STRUCT.size:
        raise ValueError("an activation is truncated")
    epoch, version, length = _ENTRY_HEADER_STRUCT.unpack_from(data)
    end = _ENTRY_HEADER_STRUCT.size + length
    if len(data) < end or not version:
        raise ValueError("an activation is malformed")
    return Activate(data[_ENTRY_HEADER_STRUCT.size : end].decode(), epoch, version, data[end:])


def encode_batch_item(entry: VersionEntry) -> bytes:
    """Encode an entry as an item of a batch, which is a msgpack array of byte strings.

    A client cannot forge it, because the leader wraps each client frame in a byte string.
    """
    if isinstance(entry, Rehearse):
        fields = [entry.machine.encode(), _VERSION_STRUCT.pack(entry.version), entry.agreed]
    else:
        fields = [encode(entry), entry.digest] if entry.digest else [encode(entry)]
    packed = (_MSGPACK_BIN_HEADER.pack(0xC6, len(field)) + field for field in fields)
    return bytes([0x90 + len(fields)]) + b"".join(packed)


def decode_batch_item(*fields: bytes) -> VersionEntry:
    """Decode the byte strings of an item that ``encode_batch_item`` wrote.

    Raises:
        ValueError: They are malformed.
    """
    if len(fields) == 1:
        return decode(fields[0])
    if len(fields) == 2:
        return decode(fields[0])._replace(digest=fields[1])
    name, version, agreed_digest = fields
    return Rehearse(name.decode(), int.from_bytes(version), agreed_digest)
