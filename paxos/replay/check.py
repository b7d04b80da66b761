"""The replay check for continuous integration, on a copy of a data directory."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from dataclasses import dataclass
from pathlib import Path

from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.config import FEATURE_VERSIONS
from paxos.core.consensus.value import Value
from paxos.core.errors import ConfigurationInvalid, MachineIncompatible, PaxosError
from paxos.core.ids import Slot
from paxos.core.messages import Activate, SnapshotName
from paxos.core.serving.executor import Executor
from paxos.core.serving.versions import (
    SKIPPED_MIGRATION_HINT,
    describe_skipped_migration,
    encode_batch_item,
)
from paxos.core.state_machine import StateMachine, supported_versions
from paxos.replay.comparison import ReplayComparison, ResultDifference, StateDifference
from paxos.replay.history import History, read_history, snapshot_slot
from paxos.replay.record import RESULTS_FILE_NAME, NodeRun
from paxos.replay.scratch import scratch_machines
from paxos.replay.startup import python_version_hint
from paxos.storage.base import StorageError
from statemachines.typed import Machine
from statemachines.typed.interface import NOT_KNOWN, find_unfilled_fields

FIX_HINT = (
    "Restore the previous code, or make the change in a new version of the state machine"
    " (docs/develop/changing-code.md). If the code has not changed, a query or watch changes the"
    " state, or the code is not deterministic"
)


class ReplayFailed(PaxosError):
    """The replay check did not pass."""


class NothingToReplay(ReplayFailed):
    """The data directory has no command that can be compared. The message gives the reason."""


class ReplayDiffers(ReplayFailed):
    """The code does not reproduce what the node recorded, or cannot run its log or a migration.

    Attributes:
        result: The first command whose result differs, if any.
        state: The first state that differs, if any.
    """

    def __init__(
        self,
        message: str,
        result: ResultDifference | None = None,
        state: StateDifference | None = None,
    ) -> None:
        super().__init__(message)
        self.result, self.state = result, state


@dataclass(frozen=True, slots=True)
class ReplayReport:
    """What a replay check has verified.

    Attributes:
        first: The first slot that was replayed.
        last: The last slot that was replayed.
        commands: The number of commands whose result was compared.
        unrecorded: The number of replayed commands that have no recorded result.
        state_through: The last slot at which the state was compared, by state machine.
        migrated: The version before and after the pending migrations, by state machine.
        notes: What limited the check, one sentence each.
        warnings: The fields that a pending migration may lose, and the migrations that never run.
    """

    first: Slot
    last: Slot
    commands: int
    unrecorded: int
    state_through: Mapping[str, Slot]
    migrated: Mapping[str, tuple[int, int]]
    notes: tuple[str, ...]
    warnings: tuple[str, ...] = ()

    def __str__(self) -> str:
        count_text = _format_command_count(self.commands)
        lines = [
            f"replayed slots {self.first} to {self.last}: {count_text} gave the recorded result"
        ]
        lines += [f"{n}: the state matches after slot {s}" for n, s in self.state_through.items()]
        lines += [f"{n}: migrated from version {a} to {b}" for n, (a, b) in self.migrated.items()]
        lines += [f"warning: {each}" for each in self.warnings]
        return "\n".join([*lines, *(f"note: {note}" for note in self.notes)])


def check_data_directory(directory: Path, machines: Mapping[str, StateMachine]) -> ReplayReport:
    """Replay a data directory through new state machines. See ``paxos.testing.replay``."""
    history = read_history(directory)
    run = _require_latest_run(history, machines)
    app_machines = {name: machines[name] for name in run.app_machines}
    added = (name for name in machines if name not in run.app_machines + run.builtin_machines)
    notes = [f"the node did not run a state machine named {name!r}" for name in added]
    if history.is_corrupt:
        notes.append("the log is corrupt or was copied during a write; see `paxos inspect`")
    *older_snapshots, latest = history.starting_snapshots()
    # A node does not replay what its latest snapshot covers, so that code may have been deleted.
    for start in older_snapshots:
        with scratch_machines(app_machines) as trial_machines:
            comparison = ReplayComparison(history, run, trial_machines, history.record.entries)
            try:
                _replay(comparison, start)
            except (ReplayFailed, StorageError) as error:
                reason = str(error)
            else:
                if not (reason := _describe_removed_command(comparison, snapshot_slot(latest))):
                    return _build_report(history, comparison, trial_machines, notes)
        notes.append(f"the replay from slot {snapshot_slot(start) + 1} was skipped: {reason}")
    comparison = ReplayComparison(history, run, app_machines, history.record.entries)
    _replay(comparison, latest)
    return _build_report(history, comparison, app_machines, notes)


def _require_latest_run(history: History, machines: Mapping[str, StateMachine]) -> NodeRun:
    """Return the node's latest run, if it had the state machines that are to be checked."""
    run = history.record.run
    if run is None:
        raise NothingToReplay(
            f"{history.directory} has no readable {RESULTS_FILE_NAME}. A node writes it"
            " if it runs a state machine that is not built in, and is not a witness."
            " Copy the whole data directory of such a node"
        )
    if missing := [name for name in run.app_machines if name not in machines]:
        raise ReplayDiffers(
            f"the node ran state machine {missing[0]!r}, but the check was given only"
            f" {', '.join(map(repr, machines)) or 'none'}. A state machine cannot be renamed or"
            " removed"
        )
    return run


def _replay(comparison: ReplayComparison, start: SnapshotName | None) -> None:
    try:
        comparison.replay(start)
    except StorageError, OSError, MemoryError:
        raise
    except SnapshotInvalid as error:
        raise StorageError(f"a snapshot cannot be read: {error}") from error
    except ConfigurationInvalid as error:
        raise ReplayDiffers(str(error)) from error
    except Exception as error:  # from the application's ``restore`` or ``snapshot``
        slot = max(comparison.executor.applied_through, snapshot_slot(start))
        raise ReplayDiffers(
            f"this code cannot restore or snapshot the state after slot {slot}: {error!r}"
        ) from error


def _describe_removed_command(comparison: ReplayComparison, snapshot_through: Slot) -> str:
    """Describe the difference if it is a deleted command that a snapshot covers."""
    difference = comparison.result
    is_unknown_command = comparison.replayed_result.startswith(NOT_KNOWN.encode())
    if difference is None or difference.slot > snapshot_through or not is_unknown_command:
        return ""
    return f"this code does not know the command {difference.command} in slot {difference.slot}"


def _build_report(
    history: History,
    comparison: ReplayComparison,
    machines: Mapping[str, StateMachine],
    notes: list[str],
) -> ReplayReport:
    if comparison.differences:
        difference = ". Before that, in ".join(map(str, comparison.differences))
        text = f"{difference}\n{FIX_HINT}{python_version_hint(history, comparison)}"
        raise ReplayDiffers(text, comparison.result, comparison.state)
    first, last = comparison.start + 1, comparison.executor.applied_through
    unchecked_machines = [
        n for n in machines if not comparison.compared_counts[n] + comparison.verified_counts[n]
    ]
    if len(unchecked_machines) == len(machines):
        raise NothingToReplay("; ".join([_unchecked_reason(history, comparison), *notes]))
    notes += [f"no command of {name!r} could be checked" for name in unchecked_machines]
    for name in machines:
        if unverified_count := comparison.replayed_counts[name] - comparison.verified_counts[name]:
            notes.append(
                f"no recorded state of {name!r} covers the last"
                f" {_format_command_count(unverified_count)}"
            )
    if comparison.unrecorded_count:
        notes.append(
            f"no result is recorded for {_format_command_count(comparison.unrecorded_count)}"
        )
    warnings = [
        f"{describe_skipped_migration(name, version)}: {SKIPPED_MIGRATION_HINT}"
        for name in machines
        for version in comparison.executor.versions.skipped_migrations(name)
    ]
    typed_machines = [(copy(each), each) for each in machines.values() if isinstance(each, Machine)]
    migrated = _migrate(comparison.executor, machines)
    warnings += [text for each in typed_machines for text in find_unfilled_fields(*each)]
    return ReplayReport(
        first,
        last,
        comparison.compared_counts.total(),
        comparison.unrecorded_count,
        comparison.last_matching_slots,
        migrated,
        tuple(notes),
        tuple(warnings),
    )


def _unchecked_reason(history: History, comparison: ReplayComparison) -> str:
    if comparison.unrecorded_count:
        reason = (
            "no result is recorded for the"
            f" {_format_command_count(comparison.unrecorded_count)} in its log"
        )
    elif comparison.start:
        reason = (
            f"its log has no command of these machines after the snapshot at {comparison.start}"
        )
    else:
        reason = "its log has no command of these machines that can be replayed"
    return (
        f"nothing could be checked in {history.directory}: {reason}. Copy the directory again after"
        " the node has applied more commands"
    )


def _format_command_count(count: int) -> str:
    return f"{count} command{'' if count == 1 else 's'}"


def _migrate(
    executor: Executor, machines: Mapping[str, StateMachine]
) -> dict[str, tuple[int, int]]:
    """Activate each state machine's newest version, and check that its state can be stored."""
    migrated = {}
    feature = max(executor.acl.feature, FEATURE_VERSIONS)
    for name, machine in machines.items():
        before, (_, newest) = executor.versions.version_of(name), supported_versions(machine)
        if newest == before or name not in executor.versions.running:
            continue
        schema = b""
        if (typed := executor.versions.typed_machine(name)) is not None:
            schema = typed.common_schema(newest, [typed.describe()], b"", True) or b""
        entry = encode_batch_item(
            Activate(name, executor.versions.next_epoch(name), newest, schema)
        )
        time, calendar = executor.moment
        try:
            value = Value(time, entry, calendar=calendar)
            executor.apply(executor.applied_through + 1, value, feature)
            machine.restore(list(machine.snapshot()))
        except MemoryError:
            raise
        except Exception as error:
            cause = error.__cause__ if isinstance(error, MachineIncompatible) else None
            raise ReplayDiffers(
                f"state machine {name!r}: the migration from version {before} to {newest} fails on"
                f" the final state: {cause or error!r}"
            ) from error
        migrated[name] = (before, newest)
    return migrated
