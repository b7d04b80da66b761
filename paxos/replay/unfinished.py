"""The commands that a node has logged but not finished, according to its results record.

A node cannot report a command that holds the GIL, or for which the kernel kills it. Such a command
is among these. So are the harmless ones that were in flight when the node stopped.
"""

from __future__ import annotations

from collections.abc import Mapping

from paxos import codec
from paxos.core.consensus.records import Held
from paxos.core.ids import NodeId, Slot
from paxos.core.messages import Activate, Rehearse, SnapshotName, Submit
from paxos.logging.setup import logger, recording_to
from paxos.replay.command_text import command_name
from paxos.replay.history import snapshot_slot
from paxos.replay.record import ResultsRecord

NAMES_MAX = 8
"""How many kinds of command are listed. The cause of a hang is among the first."""

SLOTS_MAX = 1024
"""How many slots are decoded, so that a lost record does not delay a start."""


def last_finished_slot(record: ResultsRecord, snapshot: SnapshotName | None) -> Slot:
    """Return the last slot that a node has applied. It sends no result before recording it."""
    return max(snapshot_slot(snapshot), max(record.entries.results, default=0))


def describe_unfinished(entries: Mapping[Slot, Held], record: ResultsRecord, finished: Slot) -> str:
    """List each kind of the application's commands after ``finished``, with its first slot."""
    machines = record.run.app_machines if record.run else ()
    first_slots: dict[str, Slot] = {}
    for slot in range(finished + 1, finished + 1 + SLOTS_MAX):
        if slot not in entries or entries[slot].value.stamp is None:
            continue
        for each in codec.unpack_logged_batch(entries[slot].value.commands):
            if isinstance(each, Submit) and each.machine in machines:
                for name in map(command_name, each.commands):
                    first_slots.setdefault(name or f"a command of {each.machine!r}", slot)
            elif isinstance(each, Activate | Rehearse) and each.machine in machines:
                first_slots.setdefault(f"version {each.version} of {each.machine!r}", slot)
    return ", ".join([f"{name} in slot {slot}" for name, slot in first_slots.items()][:NAMES_MAX])


def log_unfinished(
    node: NodeId, entries: Mapping[Slot, Held], record: ResultsRecord, snapshot: SnapshotName | None
) -> None:
    """Name the unfinished commands before a replay, which one of them may never let end."""
    if commands := describe_unfinished(entries, record, last_finished_slot(record, snapshot)):
        hint = "if the node now hangs or is killed, run `paxos doctor` on this machine"
        with recording_to(None):  # a start that is refused must leave the directory unchanged
            logger(node=node).info(
                "unfinished commands", code="unfinished_commands", commands=commands, hint=hint
            )
