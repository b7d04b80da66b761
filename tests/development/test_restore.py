"""The state file of a development copy."""

import pytest

from paxos.codec.snapshot import SNAPSHOT_VERSION_LEVEL_11, SNAPSHOT_VERSION_LEVEL_12
from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.serving.sessions import SessionTable
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotHead, SnapshotPart
from paxos.development.directory import STATE_FILE
from paxos.development.restore import create_directory


@pytest.mark.parametrize(
    ("keeps_tasks", "number"),
    [(False, SNAPSHOT_VERSION_LEVEL_12), (True, SNAPSHOT_VERSION_LEVEL_11)],
)
def test_copy_that_must_drop_tasks_is_unreadable_for_a_release_that_would_run_them(
    tmp_path, keeps_tasks, number
):
    configuration = Configuration(1, Quorums(frozenset({Voter(1, 1)}), 1, 1), feature=11)
    head = SnapshotHead(5, 0, 0, b"digest", (Governing(1, configuration),), None)
    parts = [SnapshotPart(SESSIONS_SECTION, each) for each in SessionTable(1).chunks()]
    parts.append(SnapshotPart("tasks", b"pending"))
    create_directory(Snapshot(head, parts.__iter__), tmp_path, keeps_tasks=keeps_tasks)
    assert (tmp_path / STATE_FILE).read_bytes()[:8] == b"paxsnap" + bytes([number])
