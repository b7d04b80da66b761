"""The purge command, which erases the copies of deleted data from the replicated state.

Cached results, and whatever a state machine's ``_paxos_purge`` removes, go in the command's slot.
The session table records that slot, so a node that was down finds it in the log or in a snapshot.
``paxos.runtime.disk.purge`` then removes everything before that slot from the node's disk.
"""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.machine_hooks import MachineHooks, find_hook
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.serving.sessions import SessionTable
from paxos.core.state_machine import Stamp, StateMachine

PURGE_MACHINE = ROSTER_NAME
"""The name to which the command is submitted. No release has let a state machine have it."""

PURGE_COMMAND = b"purge"
"""Any other command for ``PURGE_MACHINE``, except the policy's, only fills a slot."""


def apply_purge(
    sessions: SessionTable, machines: Iterable[StateMachine], command: bytes, at: Stamp
) -> bytes:
    """Apply a command for ``PURGE_MACHINE``."""
    if command == PURGE_COMMAND:
        sessions.purge(at.slot)
        for machine in machines:
            if (purge := find_hook(machine, MachineHooks._paxos_purge)) is not None:
                purge()
    return b""
