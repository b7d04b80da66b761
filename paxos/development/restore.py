"""The conversion of a cluster's snapshot into a development directory.

It needs none of the user's code, because the node fits the state to its code when it starts.
"""

from __future__ import annotations

from pathlib import Path

from paxos.core.acl import ACCESS
from paxos.core.serving import roster
from paxos.core.serving.policy import Policy
from paxos.core.serving.sessions import SessionTable
from paxos.core.serving.versions import ActiveVersion
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot
from paxos.development.directory import STAMP_FILE, STATE_FILE, DevelopmentDirectory
from paxos.development.saved_state import Notes, SavedState, encode_state, split_snapshot
from paxos.formation.files import open_locked_directory
from paxos.operations.bootstrap import SESSION_IDS_SKIPPED, require_empty_directory
from paxos.operations.membership_plans import DirectoryTaken


def require_no_state(path: Path) -> None:
    """Raise ``DirectoryTaken`` if a directory has data. A failed restore leaves only a stamp."""
    if not (path / STAMP_FILE).is_file():
        require_empty_directory(path)
    elif (path / STATE_FILE).exists() or any(path.glob(f"*/{STATE_FILE}")):
        raise DirectoryTaken(
            f"{path} already has development data",
            "Stop the development server and delete that directory, or choose another.",
        )


def create_directory(snapshot: Snapshot, path: Path, *, keeps_tasks: bool) -> Notes:
    """Write a state without the cluster's ID, members, sessions, ACL and policy.

    Raises:
        DirectoryTaken: The directory has data.
        StorageError: It is in use, or cannot be written.
    """
    sections, versions = split_snapshot(snapshot)
    sections.pop(ACCESS, None)
    sessions = SessionTable(1)
    sessions.restore(sections.pop(SESSIONS_SECTION))
    sessions.clear(SESSION_IDS_SKIPPED)
    sessions.policy = Policy()  # it names the archive
    names = sorted(sections)
    versions.setdefault(roster.ROSTER_NAME, ActiveVersion(roster.make_entry(0, names), 0))
    notes = Notes(
        # Which versions had a migration is unknown, so older code must not take the state.
        migrated_to={name: versions[name].entry.version for name in names if name in versions},
        drops_tasks=[] if keeps_tasks else names,
    )
    sections[SESSIONS_SECTION] = list(sessions.chunks())
    with open_locked_directory(path) as files:
        require_no_state(path)
        directory = DevelopmentDirectory(files, path)
        directory.stamp()
        directory.write_state(encode_state(SavedState(notes, snapshot.head, sections, versions)))
    return notes
