"""A start-up check that the current code can still decode the commands in a node's log.

A replay treats a command that it cannot decode as refused. After a class or a state machine is
renamed, a restart would therefore drop acknowledged writes without an error. But a log also holds
commands that really were refused as unknown, and those must not block a start. To distinguish the
two, the data directory keeps the command schemas of the last start in ``machines.json``.

The check only reads the directory, and runs only when a schema has changed. It covers the slots
before a state machine's first activation entry. From that entry on, the log itself says which
commands were accepted; see ``paxos.core.serving.versions``.

The file also has the findings of the determinism scan that the node has accepted.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Mapping
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeIs

from paxos import codec
from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.acl import ACCESS
from paxos.core.consensus.records import replay
from paxos.core.consensus.value import Value
from paxos.core.errors import CodeMismatch, ConfigurationInvalid
from paxos.core.ids import Slot
from paxos.core.messages import Activate, Submit
from paxos.core.serving.roster import ROSTER_NAME, decode_roster
from paxos.core.serving.versions import VERSIONS_SECTION, VersionRegistry
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot
from paxos.core.state_machine import StateMachine
from paxos.storage.base import StorageError
from paxos.storage.disk import write_atomically
from paxos.storage.read_only import open_snapshot, read_directory

if TYPE_CHECKING:
    from statemachines.typed import Machine

SCHEMAS_FILE_NAME = "machines.json"

_FINDINGS_KEY = f"\0findings 2, Python {sys.version_info.major}.{sys.version_info.minor}"
"""No machine has this name. Raise its number when the scan reports more, or in other terms.

Another Python has other bytecode and other names, such as ``_io.open`` for ``io.open``.
"""

FindingCounts = dict[str, int]
"""How often a machine's code has each finding, by its identity."""

CommandSchemas = dict[str, dict[str, Any] | None]
"""The command schema of each state machine; None for a machine that has none."""


def check_log_replayable(directory: Path, machines: Mapping[str, StateMachine]) -> None:
    """Check a locked data directory before its log is loaded. Blocking.

    Raises:
        ConfigurationInvalid: The code cannot replay the log. Nothing was changed.
        StorageError: The directory cannot be read.
    """
    current = _command_schemas(machines)
    previous = _read_schemas(directory)
    if previous == current:
        return
    if previous or (previous is None and any(current.values())):
        loaded = read_directory(directory).loaded
        entries = replay(loaded.records, compacted_through=loaded.compacted_through).held
        after = 0 if loaded.snapshot is None else loaded.snapshot.through
        # Check undecided slots too. A decision is written later than its value, so the last slots
        # of a run may be decided although the log does not say so.
        values = {slot: each.value for slot, each in entries.items() if slot > after}
        try:
            snapshot = loaded.snapshot and open_snapshot(directory, loaded.snapshot)
            check_values_replayable(directory, machines, values, snapshot)
        except SnapshotInvalid as error:
            raise StorageError(f"{directory}: the snapshot cannot be read: {error}") from error


def read_accepted_findings(directory: Path, machine: str, has_joined: bool) -> FindingCounts | None:
    """Return the findings with which a state machine has run in a directory. Blocking.

    Return None if the cluster may run it already, and they are unknown.

    Raises:
        StorageError: The directory cannot be read.
    """
    findings = _read_findings(directory) if _read_schemas(directory) else {}
    return findings.get(machine, {} if is_new_machine(directory, machine, has_joined) else None)


def is_new_machine(directory: Path, machine: str, has_joined: bool) -> bool:
    """Return whether a directory shows that its cluster has yet to run a state machine. Blocking.

    Raises:
        StorageError: The directory cannot be read.
    """
    if previous := _read_schemas(directory):
        return machine not in previous
    # This is the node's first start, its data was restored, or no schemas were recorded.
    loaded = read_directory(directory).loaded
    entries = replay(loaded.records, compacted_through=loaded.compacted_through).held
    return not (has_joined or loaded.snapshot is not None or entries)


def record_schemas(
    directory: Path,
    machines: Mapping[str, StateMachine],
    findings: Mapping[str, FindingCounts | None],
) -> None:
    """Record state machines that have passed every check, and their findings. Blocking.

    Earlier findings stay accepted, so that a deployment can be rolled back. None stands for a
    machine that was not scanned.

    Raises:
        StorageError: The file cannot be written.
    """
    accepted = _read_findings(directory)
    for name, counts in findings.items():
        earlier = Counter(accepted.pop(name, {}))
        if counts is not None:
            accepted[name] = earlier | Counter(counts)
    record = _command_schemas(machines) | ({_FINDINGS_KEY: accepted} if accepted else {})
    if record != _read_record(directory):
        write_startup_record(directory / SCHEMAS_FILE_NAME, record)


def write_startup_record(path: Path, record: Mapping[str, object]) -> None:
    """Durably replace a JSON file in a locked data directory. Blocking.

    Raises:
        StorageError: The file cannot be written.
    """
    try:
        write_atomically(path, [json.dumps(record).encode()], mode=None)
    except OSError as error:
        raise StorageError(f"{path}: cannot be written: {error.strerror or error}") from error


def check_values_replayable(
    directory: Path,
    machines: Mapping[str, StateMachine],
    values: Mapping[Slot, Value],
    snapshot: Snapshot | None,
) -> None:
    """Check that ``machines`` decode ``values`` as the code that last ran in ``directory`` did.

    ``snapshot`` is the state that the values follow, if any.

    Raises:
        ConfigurationInvalid: A command no longer decodes as it did. The message names the first
            such command.
        StorageError: The recorded schemas cannot be read.
    """
    previous = _read_schemas(directory)
    typed_machines = {name: each for name, each in machines.items() if _is_typed(each)}
    activations = _read_activations(snapshot)
    typed_machines = {
        n: m for n, m in typed_machines.items() if n not in activations or not activations[n].schema
    }
    is_first_batch = snapshot is None or not snapshot.head.results_digest
    for slot, value in sorted(values.items()):
        if value.stamp is None:
            continue
        for submit in codec.unpack_logged_batch(value.commands):
            # An entry of epoch 0 is ignored outside the first batch.
            if isinstance(submit, Activate) and (submit.epoch or is_first_batch):
                activations.setdefault(submit.machine, submit)
                if submit.schema:
                    typed_machines.pop(submit.machine, None)
            if not isinstance(submit, Submit):
                continue
            name = submit.machine
            if ROSTER_NAME in activations and name not in decode_roster(activations[ROSTER_NAME]):
                continue  # it is pending, or was added with an activation entry
            if previous is not None and name not in previous:
                if previous and name in machines and ROSTER_NAME not in activations:
                    raise CodeMismatch(
                        f"state machine {name!r} is new, and would apply a command that was"
                        f" rejected in slot {slot} of the log in {directory}. Start without it, run"
                        " `paxos snapshot`, and then add it"
                    )
                continue
            if previous is not None and name not in machines:
                raise _replay_error(
                    directory, name, slot, "this node does not run it", is_known_incompatible=True
                )
            if name in typed_machines:
                from paxos.upgrade.typed_replay_check import find_replay_error

                schema = None if previous is None else previous[name]
                for command in submit.commands:
                    if reason := find_replay_error(typed_machines[name], command, schema):
                        raise _replay_error(
                            directory, name, slot, reason, is_known_incompatible=schema is not None
                        )
        is_first_batch = False


def _read_activations(snapshot: Snapshot | None) -> dict[str, Activate]:
    """Return the activation entries that are in force in a snapshot."""
    parts = () if snapshot is None else snapshot.parts()
    system_parts = takewhile(
        lambda part: part.section in (SESSIONS_SECTION, ACCESS, VERSIONS_SECTION), parts
    )
    versions = VersionRegistry({})
    versions.restore(part.chunk for part in system_parts if part.section == VERSIONS_SECTION)
    return {name: active.entry for name, active in versions.active.items()}


def _is_typed(machine: StateMachine) -> TypeIs[Machine[Any]]:
    """A node without typed machines starts sooner if it never loads their package."""
    typed = sys.modules.get("statemachines.typed.machine")
    return typed is not None and isinstance(machine, typed.Machine)


def _command_schemas(machines: Mapping[str, StateMachine]) -> CommandSchemas:
    return {
        name: machine.command_schema() if _is_typed(machine) else None
        for name, machine in machines.items()
    }


def _read_schemas(directory: Path) -> CommandSchemas | None:
    """Return the recorded schemas: None if the file is missing or corrupt, {} if it is empty."""
    record = _read_record(directory)
    return record and {name: each for name, each in record.items() if not name.startswith("\0")}


def _read_findings(directory: Path) -> dict[str, FindingCounts]:
    return (_read_record(directory) or {}).get(_FINDINGS_KEY) or {}


def _read_record(directory: Path) -> CommandSchemas | None:
    path = directory / SCHEMAS_FILE_NAME
    try:
        schemas: CommandSchemas = json.loads(path.read_bytes().strip() or b"{}")
    except FileNotFoundError, ValueError:
        return None  # without a usable record the check is stricter, and the file is rewritten
    except OSError as error:
        raise StorageError(f"{path}: cannot be read: {error.strerror or error}") from error
    return schemas


def _replay_error(
    directory: Path, machine: str, slot: Slot, reason: str, *, is_known_incompatible: bool
) -> ConfigurationInvalid:
    text = (
        f"state machine {machine!r} cannot replay slot {slot} of the log in {directory}: {reason}."
        " Running this code would lose acknowledged writes, so nothing was changed. Restore the"
        " previous name and definition. To retire a command, stop using it and run `paxos snapshot`"
        " with the previous code first"
    )
    if not is_known_incompatible:
        text += (
            ". If the state machine is unchanged, the command was refused when it was sent: confirm"
            f" that by creating the empty file {directory / SCHEMAS_FILE_NAME}"
        )
    return CodeMismatch(text)
