"""The purge command erases cached results, and no request is applied twice afterward."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.acl import ACCESS, ADMINISTER, Grant, change
from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.events import Received
from paxos.core.messages import (
    OpenSession,
    Purged,
    SnapshotChunk,
    SnapshotRequest,
    Status,
    Submit,
    TakeSnapshot,
)
from paxos.core.serving.executor import Executor
from paxos.core.serving.purge import PURGE_COMMAND, PURGE_MACHINE
from paxos.core.state_machine import CommandFailed
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines, put
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS

SECRET = b"forget-me@example.org"


class Echo:
    def __init__(self):
        self.count = 0

    def apply(self, command, at):
        self.count += 1
        if command.startswith(b"!"):
            raise CommandFailed(command.decode())
        return command

    def query(self, query):
        return b""

    def snapshot(self):
        return [b"%d" % self.count]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))


class PurgeableEcho(Echo):
    purges = 0

    def _purge(self):
        raise AssertionError("a user's private method is not a hook")

    def _paxos_purge(self):
        self.purges += 1


def new_executor():
    return Executor({"echo": Echo(), "hook": PurgeableEcho()}, codec.unpack_batch, 10, 100)


def apply(executor, submission, name=""):
    batch = codec.wrap_submission(codec.encode_submission(submission))
    value = Value(1, (codec.encode_sender(name) if name else b"") + batch)
    applied = executor.apply(executor.applied_through + 1, value)
    groups = [*applied.results.values(), *(applied.results_by_sender or {}).values()]
    return [(result.status, result.data) for results in groups for result in results]


def purge(session, request=1, command=PURGE_COMMAND):
    return Submit(session, request, 0, PURGE_MACHINE, (command,))


def stored(snapshot):
    return b"".join(part.chunk for part in snapshot.parts())


@pytest.fixture
def executor():
    """Session 1 has applied requests 1 and 3, but not 2. Session 2 is unused."""
    made = new_executor()
    apply(made, OpenSession(1))
    apply(made, OpenSession(2))
    apply(made, Submit(1, 1, 0, "echo", (SECRET,)))
    apply(made, Submit(1, 3, 0, "echo", (b"!" + SECRET,)))
    return made


def test_retry_after_a_purge_and_a_restore_is_not_applied_again(executor):
    assert apply(executor, purge(2)) == [(Status.DONE, b"")]
    assert executor.versions.machines["hook"].purges == 1
    assert SECRET not in stored(executor.snapshot(ACTIVE_CONFIGURATIONS))
    restored = new_executor()
    restored.restore(executor.snapshot(ACTIVE_CONFIGURATIONS))
    assert restored.purge_slot == executor.purge_slot == 5
    succeeded, new, failed = apply(restored, Submit(1, 1, 0, "echo", (b"a", b"b", b"c")))
    assert succeeded[0] == Status.REFUSED
    assert b"was applied" in succeeded[1]
    assert new == (Status.DONE, b"b")
    assert failed[0] == Status.FAILED
    assert restored.versions.machines["echo"].count == 3


def test_purge_does_not_change_a_snapshot_that_is_being_written(executor):
    expected = stored(executor.snapshot(ACTIVE_CONFIGURATIONS))
    in_progress = executor.snapshot(ACTIVE_CONFIGURATIONS)
    apply(executor, purge(2))
    assert stored(in_progress) == expected


def test_other_command_for_the_purge_machine_only_fills_a_slot(executor):
    assert apply(executor, purge(2, command=b"")) == [(Status.DONE, b"")]
    assert executor.purge_slot == 0


def test_purge_needs_an_administrator():
    executor = new_executor()
    grants = change("grant", [Grant("root", ADMINISTER), Grant("app", "write")])
    apply(executor, OpenSession(1), "root")
    apply(executor, Submit(1, 1, 0, ACCESS, (grants,)), "root")
    apply(executor, OpenSession(2), "app")
    ((status, text),) = apply(executor, purge(2), "app")
    assert (status, executor.purge_slot) == (Status.FAILED, 0)
    assert b"app administer" in text
    assert apply(executor, purge(1, 2), "root") == [(Status.DONE, b"")]


def purged_cluster():
    """Return two full voters and a witness, with a snapshot before a purge, and the leader."""
    members = tuple(Member(n, 100 + n, Part.WITNESS if n == 3 else Part.VOTER) for n in (1, 2, 3))
    quorums = Quorums.majority([member.voter for member in members])
    configuration = Configuration(1, quorums, members)
    cluster = SteppedCluster(machines=machines, initial_configuration=configuration)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    session = cluster.open_session(leader, 1)
    cluster.submit(leader, 1, put(session, 1, SECRET))
    cluster.run(0.3)
    cluster.send_admin(leader, TakeSnapshot(1))
    cluster.submit(leader, 1, purge(session, 2))
    cluster.run(0.3)
    return cluster, leader


def test_restarted_witness_learns_of_the_purge_and_compacts_what_the_voters_have_saved():
    cluster, leader = purged_cluster()
    slot = cluster.replicas[leader].executor.purge_slot
    cluster.stop(3)
    witness = cluster.start(3)
    cluster.run(0.3)
    assert witness.snapshots.purge_slot == slot
    witness.snapshots.discard_log_through(slot)
    for node in (1, 2):
        assert witness.acceptor.compacted_through < slot
        cluster.send_admin(node, TakeSnapshot(1))
        cluster.run(0.3)
    assert witness.acceptor.compacted_through >= slot
    assert str(Purged(slot)) == f"Purged({slot})"


def test_log_is_kept_for_a_peer_that_downloads_the_snapshot_before_the_purge():
    cluster, leader = purged_cluster()
    replica, peer = cluster.replicas[leader], cluster.identity[3 - leader]
    slot, old = replica.executor.purge_slot, replica.snapshots.latest
    request = Received(peer, SnapshotRequest(old, 0))
    cluster.handle(leader, request)
    cluster.send_admin(leader, TakeSnapshot(2))
    replica.snapshots.discard_log_through(slot)
    cluster.advance(0.2)  # the peer's heartbeats would end its download
    assert replica.acceptor.compacted_through == old.through
    cluster.run(0.3)
    assert replica.acceptor.compacted_through >= slot
    cluster.handle(leader, request)
    assert SnapshotChunk(old, 0, b"") in [each.message for each in cluster.messages]
