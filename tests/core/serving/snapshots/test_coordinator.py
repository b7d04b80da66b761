"""Snapshots on a stepped cluster: saving, compaction, transfer, installation and comparison."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import TypeVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.codec import snapshot as snapshot_format
from paxos.core.acl import ADMINISTER, Grant
from paxos.core.config import FEATURE, Configuration, Governing, Member, Part
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, WatermarkRecord
from paxos.core.consensus.value import Value
from paxos.core.effects import (
    Compact,
    Effect,
    Persist,
    Reply,
    SaveSnapshot,
    Send,
    ServeSnapshot,
    StoreChunk,
)
from paxos.core.errors import InvariantBroken, StatesDiffer
from paxos.core.events import (
    AdminRequested,
    ClientGone,
    DeadlinePassed,
    DiskFull,
    Event,
    PeerDisconnected,
    PeerWentBack,
    ReadsRequested,
    Received,
    SnapshotFetched,
    SnapshotNotSaved,
    SnapshotSaved,
    SnapshotSpoilt,
)
from paxos.core.ids import Instant, NodeId, RequestName, Slot
from paxos.core.limits import Limits
from paxos.core.messages import (
    NO_DIGEST,
    Accept,
    AdminAnswer,
    CatchUp,
    Compacted,
    Decided,
    GaveResults,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    Prepare,
    Promise,
    Read,
    Results,
    Settle,
    Settled,
    SnapshotChunk,
    SnapshotName,
    SnapshotOffer,
    SnapshotRequest,
    StateDigest,
    Status,
    Submit,
    TakeOver,
    TakeSnapshot,
)
from paxos.core.serving.snapshots.compaction import PIN_TIMEOUT_S
from paxos.core.serving.snapshots.coordinator import PENDING_REQUESTS_MAX
from paxos.core.snapshot import Snapshot
from paxos.core.state_machine import Stamp, StateMachine
from paxos.testing.stepped import SteppedCluster
from tests.earlier_release import earlier_release

TINY = Limits(
    snapshot_entries=10,
    kept_entries=3,
    snapshot_chunk_bytes=100,
    promise_bytes_max=400,
    sessions_max=4,
)


AnEffect = TypeVar("AnEffect", bound=Effect)


class Ledger:
    """Records all commands. Its snapshot is unaffected by later ones."""

    def __init__(self) -> None:
        self.entries: tuple[bytes, ...] = ()

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.entries = (*self.entries, command)
        return b"%d" % len(self.entries)

    def query(self, query: bytes) -> bytes:
        return b" ".join(self.entries)

    def snapshot(self) -> Iterable[bytes]:
        return list(self.entries)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.entries = tuple(chunks)


def machines() -> Mapping[str, StateMachine]:
    return {"l": Ledger()}


class SnapshotCluster(SteppedCluster):
    """A cluster with one client, and every effect that concerned a snapshot."""

    def __init__(self, limits: Limits = TINY, founding: Configuration | None = None) -> None:
        self.seen: list[tuple[NodeId, Effect]] = []
        super().__init__(machines=machines, limits=limits, initial_configuration=founding, alpha=4)
        self.sent = 0
        self.run(2.0)
        self.session = self.open_session(self.leader, 7)

    @property
    def leader(self) -> NodeId:
        """The leader with the highest ballot, after waiting for an election if necessary."""
        while not self.leaders():
            self.run(0.5)
        return max(self.leaders(), key=lambda node: self.replicas[node].proposer.ballot)

    @property
    def follower(self) -> NodeId:
        return next(node for node in sorted(self.replicas) if node != self.leader)

    def put(self, count: int, without: NodeId = 0) -> None:
        """Decide ``count`` slots with one command each, while ``without`` is partitioned."""
        for _ in range(count):
            self.ask_for_one()
            self.run(0.03, lambda t: without not in (t.source, t.target))

    def put_at_once(self, count: int) -> None:
        """Decide ``count`` slots without advancing time, so that no heartbeat is sent."""
        for _ in range(count):
            self.ask_for_one()
            self.settle()

    def ask_for_one(self) -> None:
        """Submit a command."""
        self.sent += 1
        put = Submit(self.session, self.sent, self.sent - 1, "l", (b"c%d" % self.sent,))
        self.submit(self.leader, 7, put)

    def run_effects(self, node: NodeId, kind: type[AnEffect]) -> list[AnEffect]:
        return [effect for of, effect in self.seen if of == node and isinstance(effect, kind)]

    def step_replica(self, node: NodeId, event: Event) -> list[Effect]:
        effects = super().step_replica(node, event)
        of_snapshots = (SaveSnapshot, Compact, ServeSnapshot, StoreChunk)
        self.seen += [(node, effect) for effect in effects if isinstance(effect, of_snapshots)]
        return effects

    def entries(self, node: NodeId) -> bytes:
        return self.replicas[node].executor.query("l", b"")[1]


def admin(client: int) -> AdminRequested:
    return AdminRequested(client, TakeSnapshot(client))


def run_until_fetching(world: SnapshotCluster, node: NodeId) -> NodeId:
    """Run until ``node`` has fetched part of a snapshot, and return the source node."""
    fetcher = world.replicas[node].snapshots.fetcher
    while not fetcher.offset:
        world.advance(0.01)
        world.deliver()
    assert fetcher.source is not None
    return fetcher.source.node


# --- saving and compaction ---


def put_beside_a_stuck_follower(world: SnapshotCluster, count: int) -> None:
    """Decide slots while the follower exchanges heartbeats, but gets no data."""
    stuck = world.follower
    for _ in range(count):
        world.ask_for_one()
        world.run(
            0.03, lambda t: t.target != stuck or isinstance(t.message, Heartbeat | HeartbeatAnswer)
        )


def test_log_is_kept_for_a_lagging_follower_until_it_has_caught_up() -> None:
    world = SnapshotCluster()
    put_beside_a_stuck_follower(world, 22)
    leader = world.replicas[world.leader]
    assert leader.status(world.now).snapshot_through == 20
    assert leader.acceptor.compacted_through < 7
    world.run(2.0)
    assert world.entries(world.follower) == world.entries(world.leader)
    assert not world.run_effects(world.follower, StoreChunk)
    assert leader.acceptor.compacted_through == 17


def test_full_disk_releases_the_log_that_was_kept_for_a_lagging_follower() -> None:
    world = SnapshotCluster()
    put_beside_a_stuck_follower(world, 22)
    leader, stuck = world.replicas[world.leader], world.follower
    assert leader.acceptor.compacted_through < 7
    world.handle(world.leader, DiskFull(True))
    world.run(0.3, lambda t: t.target != stuck)
    assert leader.acceptor.compacted_through == 17


def test_stuck_follower_delays_no_snapshot_and_keeps_a_bounded_log() -> None:
    world = SnapshotCluster()
    put_beside_a_stuck_follower(world, 35)
    saved = [e.snapshot.head.through for e in world.run_effects(world.leader, SaveSnapshot)]
    assert saved == [10, 20, 30]
    assert world.replicas[world.leader].acceptor.compacted_through == 27
    world.run(2.0)
    assert world.entries(world.follower) == world.entries(world.leader)


def test_all_nodes_snapshot_at_the_same_slots_and_then_compact() -> None:
    world = SnapshotCluster()
    world.put(25)
    world.run(0.5)
    names = {node: world.replicas[node].snapshots.latest for node in world.replicas}
    assert len(set(names.values())) == 1
    for node, replica in world.replicas.items():
        saved = [e.snapshot.head.through for e in world.run_effects(node, SaveSnapshot)]
        assert saved == [10, 20]
        assert [e.through for e in world.run_effects(node, Compact)] == [7, 17]
        assert replica.acceptor.compacted_through == 17
        assert replica.acceptor.entry_at(17) is None
        assert replica.acceptor.entry_at(18) is not None
        assert replica.status(world.now).snapshot_through == 20


def test_requested_snapshot_is_taken_once_on_that_node() -> None:
    world = SnapshotCluster()
    world.put(3)
    world.run(0.5)
    coordinator = world.replicas[2].snapshots
    coordinator.request_snapshot()
    world.run(0.5)
    assert [len(world.run_effects(node, SaveSnapshot)) for node in (1, 2, 3)] == [0, 1, 0]
    assert coordinator.latest is not None
    assert coordinator.latest.through == world.replicas[2].executor.applied_through


def test_heartbeats_confirm_the_results_of_every_replica() -> None:
    world = SnapshotCluster()
    world.put(3)
    world.run(1.0)
    for replica in world.replicas.values():
        assert replica.snapshots.agreed_through == replica.executor.applied_through > 0


def test_restart_recovers_the_state_from_snapshot_and_log() -> None:
    world = SnapshotCluster()
    world.put(25)
    world.run(0.5)
    node = world.follower
    before = world.replicas[node].digest()
    assert not [
        record
        for record in world.log[node]
        if isinstance(record, AcceptedRecord | DecidedRecord) and record.slot <= 17
    ]
    world.stop(node)
    replica = world.start(node)
    assert replica.executor.applied_through >= 20
    assert replica.learner.ahead == {}
    world.run(1.0)
    assert replica.digest() == before
    world.put(1)
    assert world.entries(node) == world.entries(world.leader)


def test_retry_after_a_restart_from_a_snapshot_is_deduplicated() -> None:
    """The session table is part of the state."""
    world = SnapshotCluster()
    world.put(12)
    for node in (1, 2, 3):
        world.stop(node)
    for node in (1, 2, 3):
        world.start(node)
    world.run(2.0)
    world.replies.clear()
    world.submit(world.leader, 7, Submit(world.session, 12, 0, "l", (b"again",)))
    world.run(0.1)
    (results,) = [m for _, _, m in world.replies if isinstance(m, Results)]
    assert results.results[0].data == b"12"
    assert b"again" not in world.entries(world.leader)


def test_requested_snapshot_covers_the_last_applied_slot() -> None:
    world = SnapshotCluster()
    world.put(3)
    node = world.follower
    through = world.replicas[node].executor.applied_through
    world.send_admin(node, TakeSnapshot(5), client=77)
    world.send_admin(node, TakeSnapshot(6), client=78)
    offers = [(c, m) for _, c, m in world.replies if isinstance(m, SnapshotOffer)]
    assert [(c, m.name.through) for c, m in offers] == [(77, through), (78, through)]
    assert len(world.run_effects(node, SaveSnapshot)) == 1
    assert world.replicas[node].acceptor.compacted_through == through - TINY.kept_entries


def test_snapshot_requested_during_a_save_is_taken_afterward() -> None:
    world = SnapshotCluster()
    world.put(3)
    replica, now = world.replicas[world.follower], world.now
    taken = [e for e in replica.handle(admin(1), now) if isinstance(e, SaveSnapshot)]
    first = SnapshotName(taken[0].snapshot.head.through, 9, bytes(16))
    world.put(1)
    assert replica.handle(admin(2), now) == []
    effects = replica.handle(SnapshotSaved(first), now)
    assert [e.client for e in effects if isinstance(e, Reply)] == [1]
    again = [e for e in effects if isinstance(e, SaveSnapshot)]
    assert again[0].snapshot.head.through == first.through + 1
    second = SnapshotName(first.through + 1, 9, bytes(16))
    effects = replica.handle(SnapshotSaved(second), now)
    assert [e.client for e in effects if isinstance(e, Reply)] == [2]


def test_snapshot_fails_on_a_full_disk_and_is_retried_at_the_next_interval() -> None:
    world = SnapshotCluster()
    world.put(3)
    replica, now = world.replicas[world.follower], world.now
    through = replica.executor.applied_through
    replica.handle(admin(1), now)
    replica.handle(admin(2), now)
    replica.handle(ClientGone(2), now)
    (reply,) = replica.handle(SnapshotNotSaved(through), now)
    assert isinstance(reply, Reply)
    assert isinstance(reply.message, AdminAnswer)
    assert (reply.client, reply.message.status) == (1, Status.REFUSED)
    assert replica.acceptor.compacted_through == 0
    world.put(10)
    assert world.run_effects(world.follower, SaveSnapshot)


def test_snapshot_request_is_rejected_with_an_empty_log_or_too_many_waiters() -> None:
    world = SteppedCluster(voters=(1, 2, 3), machines=machines, limits=TINY)
    (effect,) = world.replicas[1].handle(admin(1), world.now)
    assert isinstance(effect, Reply)
    assert isinstance(effect.message, AdminAnswer)
    larger = SnapshotCluster()
    larger.put(1)
    replica = larger.replicas[1]
    for client in range(PENDING_REQUESTS_MAX):
        replica.handle(admin(client), larger.now)
    (effect,) = replica.handle(admin(99), larger.now)
    assert isinstance(effect, Reply)
    assert isinstance(effect.message, AdminAnswer)
    assert "too many" in effect.message.text


def test_snapshot_request_reuses_an_up_to_date_snapshot() -> None:
    world = SnapshotCluster()
    world.put(2)
    world.send_admin(1, TakeSnapshot(5))
    world.send_admin(1, TakeSnapshot(6))
    assert len(world.run_effects(1, SaveSnapshot)) == 1
    assert len([m for _, _, m in world.replies if isinstance(m, SnapshotOffer)]) == 2


# --- catching up ---


def test_node_far_behind_fetches_a_snapshot_in_chunks_and_then_the_log() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    world.run(1.0)
    stored = world.run_effects(node, StoreChunk)
    assert len(stored) > 3
    assert [e.offset for e in stored] == [100 * i for i in range(len(stored))]
    assert world.entries(node) == world.entries(world.leader)
    replica = world.replicas[node]
    assert replica.acceptor.compacted_through >= 40
    assert replica.snapshots.latest == world.replicas[world.leader].snapshots.latest
    assert not replica.snapshots.fetcher.name
    assert replica.digest() == world.replicas[world.leader].digest()


def test_compaction_resumes_after_a_peer_finishes_fetching() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = world.replicas[run_until_fetching(world, node)]
    fetched = world.replicas[node].snapshots.fetcher.name
    assert fetched is not None
    world.run(1.0)
    world.put(30)
    assert helper.acceptor.compacted_through > fetched.through


def test_slightly_lagging_node_catches_up_from_the_retained_log() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(17)
    world.put(5, without=node)
    world.run(1.0)
    assert world.entries(node) == world.entries(world.leader)
    assert not world.run_effects(node, StoreChunk)


def test_fetch_resumes_at_the_same_offset_on_another_peer() -> None:
    world = SnapshotCluster()
    node, leader = world.follower, world.leader
    world.put(40, without=node)
    other = next(n for n in (1, 2, 3) if n not in (node, leader))
    helper = run_until_fetching(world, node)
    world.drop(lambda t: True)
    (left,) = {leader, other} - {helper}
    before = world.replicas[node].snapshots.fetcher.offset
    assert before > 0
    world.handle(node, PeerDisconnected(world.identity[helper]))
    world.run(1.0, lambda t: helper not in (t.source, t.target) or node not in (t.source, t.target))
    assert world.entries(node) == world.entries(leader)
    stored = world.run_effects(node, StoreChunk)
    assert len({e.offset for e in stored}) == len(stored)
    assert world.run_effects(left, ServeSnapshot)


def test_fetch_completes_despite_restarts_of_source_and_receiver() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = run_until_fetching(world, node)
    world.stop(helper)
    world.start(helper)
    world.handle(node, PeerDisconnected(world.identity[helper]))
    world.settle(lambda t: node in (t.source, t.target))
    world.stop(node)
    world.start(node)
    world.run(2.0)
    world.put(1)
    assert world.entries(node) == world.entries(world.leader)


def test_fetching_peer_delays_compaction_and_new_snapshots() -> None:
    """It must find every slot above the snapshot that it has at the end."""
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = run_until_fetching(world, node)
    replica = world.replicas[helper]
    fetched = world.replicas[node].snapshots.fetcher.name
    assert fetched is not None
    world.put(40, without=node)
    assert replica.acceptor.compacted_through <= fetched.through
    assert replica.snapshots.latest is not None
    assert replica.snapshots.latest.through <= fetched.through + 10
    world.handle(helper, PeerDisconnected(world.identity[node]))
    world.put(20, without=node)
    assert replica.acceptor.compacted_through > fetched.through


def test_log_after_a_downloaded_snapshot_is_kept_until_the_peer_has_caught_up() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = run_until_fetching(world, node)
    fetched = world.replicas[node].snapshots.fetcher.name
    for _ in range(25):
        world.ask_for_one()
        world.settle(lambda t: node not in (t.source, t.target))
    assert world.replicas[helper].snapshots.latest != fetched
    world.handle(helper, Received(world.identity[node], SnapshotRequest(fetched, fetched.size)))
    assert world.replicas[helper].acceptor.compacted_through <= fetched.through
    world.run(1.0)
    assert world.entries(node) == world.entries(world.leader)
    assert world.replicas[helper].acceptor.compacted_through > fetched.through


@pytest.mark.parametrize("feature", [5, FEATURE])  # a snapshot of level 5 has no comparable digest
def test_snapshot_restored_in_an_empty_executor_installs_the_same_state(
    monkeypatch, request, feature
):
    if feature < FEATURE:
        old_release = ExitStack()
        request.addfinalizer(old_release.close)
        old_release.enter_context(earlier_release())
    founding = SnapshotCluster().replicas[1].agreement.configurations.latest
    world = SnapshotCluster(founding=replace(founding, feature=feature))
    node = world.follower
    world.put(12, without=node)
    executor = world.replicas[node].executor
    assert executor.empty_copy() is None
    monkeypatch.setattr(Ledger, "_blank", lambda _: Ledger(), raising=False)
    monkeypatch.setattr(Ledger, "_take_state", lambda a, b: a.restore(b.entries), raising=False)
    name, data = world.snapshots[world.leader]
    snapshot = snapshot_format.read(len(data), lambda at, length: data[at : at + length])
    blank = executor.empty_copy()
    blank.restore(snapshot)
    world.step_replica(node, SnapshotFetched(name, Snapshot(snapshot.head, tuple), blank))
    assert executor.digest() == blank.digest()
    assert world.replicas[node].snapshots.digest == world.replicas[world.leader].snapshots.digest


def test_compaction_resumes_after_a_fetching_peer_times_out() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = run_until_fetching(world, node)
    fetched = world.replicas[node].snapshots.fetcher.name
    assert fetched is not None
    world.run(PIN_TIMEOUT_S + 1, lambda t: node not in (t.source, t.target), step=0.1)
    world.put(30, without=node)
    assert world.replicas[helper].acceptor.compacted_through > fetched.through


def test_corrupt_fetched_snapshot_is_fetched_again_after_a_delay() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    run_until_fetching(world, node)
    name = world.replicas[node].snapshots.fetcher.name
    assert name is not None
    world.handle(node, SnapshotSpoilt(name))
    world.run(1.0)
    assert not world.entries(node).endswith(b"c40")
    world.run(6.0)
    assert world.entries(node) == world.entries(world.leader)


def test_corrupt_local_snapshot_is_taken_again() -> None:
    world = SnapshotCluster()
    world.put(12)
    replica = world.replicas[1]
    name = replica.snapshots.latest
    assert name is not None
    (effect,) = replica.handle(SnapshotSpoilt(name), world.now)
    assert isinstance(effect, SaveSnapshot)
    assert replica.snapshots.latest is None
    request = Received(world.identity[2], SnapshotRequest(name, 0))
    (answer,) = replica.handle(request, world.now)
    assert isinstance(answer, Send)
    assert answer.message == SnapshotChunk(name, 0, b"")


def test_snapshot_older_than_the_state_is_never_installed() -> None:
    """It would roll the state back."""
    world = SnapshotCluster()
    world.put(12)
    name, data = world.snapshots[1]
    old = snapshot_format.read(len(data), lambda at, length: data[at : at + length])
    world.put(12)
    replica = world.replicas[1]
    applied, entries = replica.executor.applied_through, world.entries(1)
    compacted = replica.acceptor.compacted_through
    effects = replica.handle(SnapshotFetched(name, old), world.now)
    assert effects == []
    assert replica.executor.applied_through == applied
    assert world.entries(1) == entries
    assert replica.acceptor.compacted_through == compacted
    assert replica.snapshots.latest is not None
    assert replica.snapshots.latest.through > name.through


def test_snapshot_fetched_during_a_save_does_not_start_a_concurrent_save() -> None:
    """The fetch completed while the node reached the same slot through the log."""
    world = SnapshotCluster()
    world.put(12)
    node = world.follower
    replica = world.replicas[node]
    through = replica.executor.applied_through
    replica.handle(AdminRequested(5, TakeSnapshot(1)), world.now)  # is being saved from now on
    fetched = fetched_snapshot(world, through)
    replica.handle(fetched, world.now)
    value = Value(None, b"")
    sender = world.identity[world.leader]
    replica.handle(Received(sender, Decided(through + 1, (value,), through + 1)), world.now)
    effects = replica.handle(AdminRequested(5, TakeSnapshot(2)), world.now)
    assert [effect for effect in effects if isinstance(effect, SaveSnapshot)] == []
    effects = replica.handle(SnapshotSaved(fetched.name), world.now)
    (save,) = [effect for effect in effects if isinstance(effect, SaveSnapshot)]
    assert save.snapshot.head.through == through + 1


def test_fetch_is_canceled_once_the_log_passes_the_snapshot() -> None:
    world = SnapshotCluster()
    world.run(0.1)
    node, leader = world.follower, world.leader
    replica, values = world.replicas[node], []
    first = replica.learner.decided_through + 1
    for _ in range(40):
        world.put(1, without=node)
        slot = world.replicas[leader].learner.decided_through
        held = world.replicas[leader].acceptor.entry_at(slot)
        assert held is not None
        values.append(held.value)
    run_until_fetching(world, node)
    replica.handle(Received(world.identity[leader], Decided(first, tuple(values), 0)), world.now)
    assert world.entries(node) == world.entries(leader)
    assert replica.snapshots.fetcher.name is None


def test_node_that_lost_its_snapshot_keeps_its_votes_and_fetches_the_state() -> None:
    world = SnapshotCluster()
    world.put(25)
    node = world.follower
    promised, held = (
        world.replicas[node].acceptor.promised,
        world.replicas[node].acceptor.entry_at(19),
    )
    world.stop(node)
    del world.snapshots[node]
    replica = world.start(node)
    assert (replica.executor.applied_through, replica.learner.decided_through) == (0, 0)
    assert replica.acceptor.compacted_through == 17
    assert replica.acceptor.promised == promised
    assert replica.acceptor.entry_at(19) == held
    world.run(1.0)
    assert world.entries(node) == world.entries(world.leader)


def test_candidate_that_lost_its_snapshot_catches_up_before_leading() -> None:
    """Its own acceptor says that there is more than it knows."""
    world = SnapshotCluster()
    world.put(25)
    for node in (1, 2, 3):
        world.stop(node)
    del world.snapshots[1]
    for node in (1, 2, 3):
        world.start(node)
    first = world.replicas[1]
    while first.learner.decided_through < 20:
        assert not first.proposer.leading
        world.advance(0.01)
        world.deliver()
    world.run(3.0)
    world.put(1)
    assert len({world.entries(node) for node in (1, 2, 3)}) == 1


def test_candidate_behind_the_compaction_point_leads_only_after_catching_up() -> None:
    """Compacted slots are decided, so they must never appear empty."""
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    replica = world.replicas[node]
    world.messages.clear()
    behind = replica.learner.decided_through
    ballot = replica.acceptor.promised
    world.handle(node, Received(world.identity[ballot.node], TakeOver(ballot)))
    others = [n for n in world.replicas if n != node]
    while not replica.snapshots.fetcher.offset:
        world.deliver(lambda t: not isinstance(t.message, Heartbeat | HeartbeatAnswer))
        assert not replica.proposer.leading
    assert replica.proposer.is_catching_up(behind)
    world.settle()
    assert replica.proposer.leading
    assert replica.learner.decided_through >= 40
    assert {world.replicas[n].proposer.leading for n in others} == {False}
    assert world.entries(node) == world.entries(others[0])


def test_accept_for_a_compacted_slot_makes_the_sender_catch_up() -> None:
    world = SnapshotCluster()
    world.put(25)
    node, leader = world.follower, world.leader
    replica, ballot = world.replicas[node], world.replicas[leader].proposer.ballot
    accept = Accept(ballot, 4, Value(1, b""), 3)
    (effect,) = replica.handle(Received(world.identity[leader], accept), world.now)
    assert isinstance(effect, Send)
    assert effect.message == Compacted(ballot, ballot, 17, replica.learner.decided_through)
    asker = SteppedCluster(voters=(1, 2, 3), machines=machines, limits=TINY).replicas[leader]
    answers = asker.handle(Received(world.identity[node], effect.message), world.now)
    assert Send(node, CatchUp(0)) in answers


def test_leader_does_not_propose_in_slots_that_a_peer_has_compacted() -> None:
    world = SnapshotCluster()
    world.put(5)
    leader, node = world.replicas[world.leader], world.follower
    ballot = leader.proposer.ballot
    leader.handle(Received(world.identity[node], Compacted(ballot, ballot, 40, 50)), world.now)
    assert leader.proposer.leading
    world.submit(world.leader, 7, Submit(world.session, 6, 5, "l", (b"x",)))
    assert not leader.proposer.in_flight


def test_node_that_rebuilds_a_lost_snapshot_from_the_log_saves_a_new_one() -> None:
    world = SnapshotCluster()
    world.put(6)
    node = world.follower
    world.send_admin(node, TakeSnapshot(1))
    world.stop(node)
    del world.snapshots[node]
    replica = world.start(node)
    assert replica.acceptor.compacted_through > 0
    world.run(1.0)
    assert world.entries(node) == world.entries(world.leader)
    assert replica.snapshots.digest.slot >= replica.acceptor.compacted_through
    assert replica.acceptor.entry_at(replica.acceptor.compacted_through) is None


def test_corrupt_snapshot_blocks_membership_change_confirmation_until_replaced() -> None:
    """Removed members may be wiped after that, so state that is only in memory does not count."""
    world = SnapshotCluster()
    node = world.follower
    world.put(40)
    replica = world.replicas[node]
    through = replica.learner.decided_through
    assert replica.acceptor.compacted_through > 0

    def settles() -> bool:
        asked = Received(world.identity[world.leader], Settle(1))
        effects = replica.handle(asked, world.now)
        (then,) = [e.then for e in effects if isinstance(e, Persist)] or [()]
        return [send.message for send in then] == [Settled(1)]

    assert settles()
    latest = replica.snapshots.latest
    assert latest is not None
    while replica.snapshots.latest is not None:
        replica.handle(SnapshotSpoilt(replica.snapshots.latest), world.now)
    assert not settles()
    replica.handle(SnapshotSaved(latest._replace(through=through)), world.now)
    assert settles()


def test_replacing_a_lost_snapshot_with_an_older_one_does_not_compact() -> None:
    """Its log was compacted by the one that is lost: the slots between the two come from peers."""
    world = SnapshotCluster()
    node = world.follower
    world.put(12)
    name, data = world.snapshots[world.leader]
    old = snapshot_format.read(len(data), lambda at, length: data[at : at + length])
    world.put(24)
    world.stop(node)
    del world.snapshots[node]
    replica = world.start(node)
    compacted = replica.acceptor.compacted_through
    assert name.through < compacted
    effects = replica.handle(SnapshotFetched(name, old), world.now)
    assert not [effect for effect in effects if isinstance(effect, Compact)]
    assert replica.learner.decided_through == name.through
    world.run(1.0)
    assert world.entries(node) == world.entries(world.leader)
    assert replica.acceptor.compacted_through >= compacted


def test_heartbeat_response_carries_snapshot_and_results_digests() -> None:
    world = SnapshotCluster()
    world.put(12)
    beat = Heartbeat(1, BALLOT_ZERO, False, 12)
    sends = world.replicas[1].handle(Received(world.identity[2], beat), world.now)
    (answer,) = [e.message for e in sends if isinstance(e, Send)]
    assert isinstance(answer, HeartbeatAnswer)
    latest = world.replicas[1].snapshots.latest
    assert latest is not None
    assert latest.through == 10
    assert answer.snapshot == StateDigest(10, world.replicas[2].executor.snapshot_digests.get(10))
    assert answer.results.slot == world.replicas[1].executor.applied_through


def test_fetch_without_a_source_resumes_with_the_next_live_peer() -> None:
    world = SnapshotCluster()
    node = world.follower
    world.put(40, without=node)
    helper = run_until_fetching(world, node)
    replica = world.replicas[node]
    late = Instant(world.now.monotonic + 100.0, world.now.wall)
    replica.handle(DeadlinePassed(), late)
    assert replica.snapshots.fetcher.source is None
    beat = Heartbeat(1, BALLOT_ZERO, False, 12)
    effects = replica.handle(Received(world.identity[helper], beat), late)
    assert [e for e in effects if isinstance(e, Send) and isinstance(e.message, SnapshotRequest)]


def test_compacted_reply_with_a_higher_ballot_makes_the_leader_step_down() -> None:
    world = SnapshotCluster()
    world.put(5)
    leader = world.replicas[world.leader]
    ballot, node = leader.proposer.ballot, world.follower
    compacted = Compacted(ballot, Ballot(99, node), 40, 50)
    effects = leader.handle(Received(world.identity[node], compacted), world.now)
    assert not leader.proposer.leading
    assert Send(node, CatchUp(leader.learner.decided_through)) in effects


def fetched_snapshot(world: SnapshotCluster, through: int, version: int = 1) -> SnapshotFetched:
    """The state of the last snapshot, as if it were of a much later slot."""
    name, data = world.snapshots[1]
    snapshot = snapshot_format.read(len(data), lambda at, length: data[at : at + length])
    (first,) = snapshot.head.governing
    governing = (Governing(through - 2, replace(first.configuration, version=version)),)
    head = snapshot.head._replace(through=through, governing=governing)
    return SnapshotFetched(name._replace(through=through), Snapshot(head, snapshot.parts))


def test_leader_steps_down_if_a_snapshot_covers_its_proposals() -> None:
    """Their outcome is unknown: another ballot may have decided different values."""
    world = SnapshotCluster()
    world.put(12)
    leader = world.replicas[world.leader]
    put = Submit(world.session, 13, 12, "l", (b"lost",))
    world.submit(world.leader, 7, put)  # proposed, and heard by nobody yet
    assert leader.proposer.in_flight
    leader.handle(fetched_snapshot(world, 90), world.now)
    assert not leader.proposer.leading
    assert leader.learner.decided_through == 90


def test_snapshot_whose_slot_does_not_match_its_name_is_not_installed() -> None:
    world = SnapshotCluster()
    world.put(12)
    event = fetched_snapshot(world, 90)
    spoilt = SnapshotFetched(event.name._replace(through=91), event.snapshot)
    assert world.replicas[2].handle(spoilt, world.now) == []
    assert world.replicas[2].learner.decided_through < 90


def test_installing_a_snapshot_adopts_its_configuration() -> None:
    world = SnapshotCluster()
    world.put(12)
    replica = world.replicas[2]
    replica.handle(fetched_snapshot(world, 90, version=3), world.now)
    latest = replica.status(world.now).configuration
    assert latest is not None
    assert latest.version == 3


def test_promise_reports_the_compaction_point_and_only_later_slots() -> None:
    world = SnapshotCluster()
    world.put(25)
    replica, ballot = world.replicas[1], Ballot(99, 2)
    effects = replica.handle(Received(world.identity[2], Prepare(ballot, 0)), world.now)
    promises = [s.message for e in effects if isinstance(e, Persist) for s in e.then]
    assert all(isinstance(m, Promise) and m.compacted_through == 17 for m in promises)
    slots = [r.slot for m in promises if isinstance(m, Promise) for r in m.reports]
    assert slots == list(range(18, replica.acceptor.highest + 1))


def test_catch_up_offers_the_snapshot_if_the_log_lacks_decision_records() -> None:
    """After a restart the log may hold less knowledge than the snapshot does."""
    world = SnapshotCluster()
    world.put(21)
    world.stop(1)
    world.log[1] = [
        record for record in world.log[1] if not isinstance(record, WatermarkRecord | DecidedRecord)
    ]
    replica = world.start(1)
    held = replica.acceptor.entry_at(19)
    assert held is not None
    assert not held.decided
    (effect,) = replica.handle(Received(world.identity[2], CatchUp(18)), world.now)
    assert isinstance(effect, Send)
    assert isinstance(effect.message, SnapshotOffer)
    assert replica.handle(Received(world.identity[2], CatchUp(30)), world.now) == []


# --- witnesses ---


def with_witness() -> SnapshotCluster:
    members = tuple(Member(n, 100 + n, Part.WITNESS if n == 3 else Part.VOTER) for n in (1, 2, 3))
    voters = [member.voter for member in members]
    return SnapshotCluster(founding=Configuration(1, Quorums.majority(voters), members))


def test_witness_compacts_only_what_a_quorum_of_full_voters_has_saved() -> None:
    world = with_witness()
    world.put(12)
    witness = world.replicas[3]
    assert witness.acceptor.compacted_through == 10 - TINY.kept_entries
    assert witness.snapshots.latest is None
    assert witness.executor.applied_through == 0
    (saved,) = world.run_effects(3, SaveSnapshot)
    assert saved.snapshot.head.governing
    assert list(saved.snapshot.parts()) == []
    follower = world.follower
    world.put(10, without=follower)  # one full voter alone is no phase-2 quorum of them
    assert witness.acceptor.compacted_through == 10 - TINY.kept_entries
    world.run(1.0)
    assert witness.acceptor.compacted_through == 20 - TINY.kept_entries


def test_witness_saves_one_snapshot_header_at_a_time() -> None:
    world = with_witness()
    world.put(12)
    witness, now = world.replicas[3], world.now

    def hear(slot: int) -> list[SaveSnapshot]:
        out: list[Effect] = []
        for voter in (world.identity[1], world.identity[2]):
            beat = Heartbeat(1, BALLOT_ZERO, False, 12, StateDigest(slot, b"s"))
            out += witness.handle(Received(voter, beat), now)
        return [effect for effect in out if isinstance(effect, SaveSnapshot)]

    assert [save.snapshot.head.through for save in hear(11)] == [11]
    assert hear(12) == []
    effects = witness.handle(SnapshotSaved(SnapshotName(11, 9, bytes(16))), now)
    assert [e.snapshot.head.through for e in effects if isinstance(e, SaveSnapshot)] == [12]


def test_witness_stops_counting_a_snapshot_that_its_voter_found_corrupt() -> None:
    world = with_witness()
    world.put(12)
    witness, now = world.replicas[3], world.now

    def hear(voter: NodeId, slot: int) -> list[Effect]:
        digest = StateDigest(slot, b"s") if slot else NO_DIGEST
        beat = Heartbeat(1, BALLOT_ZERO, False, 12, digest)
        out = witness.handle(Received(world.identity[voter], beat), now)
        return [effect for effect in out if isinstance(effect, SaveSnapshot)]

    assert hear(1, 12) == []
    assert hear(1, 0) == []
    assert hear(2, 12) == []
    assert len(hear(1, 12)) == 1


def test_witness_restarts_from_its_snapshot_header_and_keeps_voting() -> None:
    world = with_witness()
    world.put(12)
    world.stop(3)
    witness = world.start(3)
    assert witness.learner.decided_through >= 10
    assert witness.snapshots.digest.slot == 0
    world.stop(next(node for node in (1, 2) if node != world.leader))
    world.put(2)
    assert world.entries(world.leader).endswith(b"c14")
    world.send_admin(3, TakeSnapshot(1))
    assert "state machine" in world.admin_responses()[-1].text


def test_witness_that_fetched_a_snapshot_still_waits_for_a_quorum_to_compact() -> None:
    """If the source were lost, no node might have the slots that the witness compacted."""
    world = with_witness()
    world.put(12)
    compacted = world.replicas[3].acceptor.compacted_through
    (other,) = {1, 2} - {world.leader}
    world.put(40, without=3)
    world.run(1.0, lambda t: (t.source, t.target) != (other, 3))
    witness = world.replicas[3]
    assert witness.learner.decided_through >= 50
    assert witness.executor.applied_through == 0
    assert witness.acceptor.compacted_through == compacted
    world.stop(3)
    witness = world.start(3)
    assert witness.learner.decided_through >= 50
    for voter in (world.identity[1], world.identity[2]):
        beat = Heartbeat(1, BALLOT_ZERO, False, 12, StateDigest(10, b"s"))
        witness.handle(Received(voter, beat), world.now)
    assert witness.acceptor.compacted_through == compacted
    world.run(0.5)
    assert witness.acceptor.compacted_through >= 47


def test_lagging_node_switches_from_a_witness_to_a_full_voter_for_catch_up() -> None:
    """The witness has compacted the decided slots and has no snapshot to offer."""
    world = with_witness()
    world.put(5)
    behind = world.follower
    world.put(10)
    assert world.replicas[3].acceptor.compacted_through > 0
    world.wipe(behind)
    world.join(behind)
    for _ in range(100):
        world.advance(0.01)
        while world.deliver(lambda t: 3 in (t.source, t.target)) or world.deliver():
            pass
    assert world.replicas[behind].digest() == world.replicas[world.leader].digest()


def test_former_witness_fetches_a_full_snapshot() -> None:
    world = with_witness()
    world.put(12)
    world.stop(3)
    world.roles[3] = world.roles[1]
    replica = world.start(3)
    assert replica.learner.decided_through == 0
    world.run(1.0)
    assert world.entries(3) == world.entries(1)


# --- comparing states ---


def corrupt_state(world: SnapshotCluster, node: NodeId) -> None:
    ledger = world.replicas[node].executor._machines["l"]
    assert isinstance(ledger, Ledger)
    ledger.entries = (*ledger.entries[:-1], b"rotten")


def diverge_results(world: SnapshotCluster, node: NodeId) -> Slot:
    """Make a node's results diverge from the next slot on, and return that slot."""
    ledger = world.replicas[node].executor._machines["l"]
    assert isinstance(ledger, Ledger)
    ledger.entries = ledger.entries[:-1]
    slot = world.replicas[world.leader].learner.decided_through + 1
    world.put(4, without=node)
    return slot


def test_node_with_diverged_results_stops_and_reports_the_first_slot() -> None:
    world = SnapshotCluster()
    world.put(6)
    wrong = diverge_results(world, world.follower)
    with pytest.raises(InvariantBroken, match=f"; slot {wrong} is the first to differ"):
        world.run(3.0)


@pytest.mark.parametrize("idle_s", [0.0, 0.03, 0.06, 0.12, 0.25])
def test_all_nodes_identify_the_diverged_command_before_the_faulty_node_stops(
    idle_s: float,
) -> None:
    world = SnapshotCluster()
    world.put(6)
    world.run(idle_s)  # the order of the heartbeats must not matter
    wrong = world.follower
    slot = diverge_results(world, wrong)
    with pytest.raises(StatesDiffer):
        world.run(3.0)
    identity = world.identity
    for node in sorted(world.replicas.keys() - {wrong}):
        there = world.replicas[wrong].snapshots.differences[identity[node]]
        here = world.replicas[node].snapshots.differences[identity[wrong]]
        expected = (slot, RequestName(world.session, 7), b"c7")
        assert here[:3] == there[:3] == expected
        assert (here.here, here.there) == (there.there, there.here) == (b"7", b"6")
        replica = world.replicas[node]
        assert replica.status(world.now).differences == {wrong: here}
        # A client that requests the status may lack permission to read commands.
        replica.executor.acl.grants = {Grant("anna", ADMINISTER): None}
        assert replica.status(world.now).differences == {}


def test_diverged_node_does_not_respond_to_clients_while_stopping() -> None:
    world = SnapshotCluster()
    world.put(6)
    replica = world.replicas[world.follower]
    ask = ReadsRequested([(7, Read(1, Level.LOCAL, "l", b"", 0))])
    assert replica.handle(ask, world.now) != []
    replica.snapshots.must_stop = True
    assert replica.handle(ask, world.now) == []


def test_results_are_not_exchanged_by_witnesses() -> None:
    witnessed = with_witness()
    witnessed.put(4)
    replica, peer = witnessed.replicas[3], witnessed.identity[witnessed.leader]
    slot = replica.learner.decided_through
    replica.handle(Received(peer, GaveResults(slot, b"", 1, b"x")), witnessed.now)
    beat = Heartbeat(1, BALLOT_ZERO, False, slot, NO_DIGEST, StateDigest(slot, b"another!"))
    effects = replica.handle(Received(peer, beat), witnessed.now)
    sent = [each.message for each in effects if isinstance(each, Send)]
    assert not any(isinstance(message, GaveResults) for message in sent)
    assert witnessed.replicas[3].snapshots.differences == {}


def test_node_with_diverged_state_but_equal_results_stops_at_the_next_snapshot() -> None:
    world = SnapshotCluster()
    world.put(4)
    corrupt_state(world, world.follower)
    with pytest.raises(
        InvariantBroken, match=r"at slot 10 .* although all retained command results"
    ):
        world.put(10)


def test_node_stops_on_one_mismatch_after_a_third_node_was_rolled_back() -> None:
    """The other node may have decided again, using the votes that the rollback erased."""
    world = SnapshotCluster()
    world.put(4)
    node, leader = world.follower, world.leader
    (third,) = {1, 2, 3} - {node, leader}
    world.handle(node, PeerWentBack(world.identity[third]))
    slot = world.replicas[node].executor.applied_through
    differs = StateDigest(slot, b"another state!!!")
    beat = Heartbeat(1, BALLOT_ZERO, False, slot, NO_DIGEST, differs)
    with pytest.raises(InvariantBroken, match=f"node {third} went back to an older copy"):
        world.handle(node, Received(world.identity[leader], beat))


def test_diverged_leader_stops() -> None:
    world = SnapshotCluster()
    world.put(4)
    corrupt_state(world, world.leader)
    with pytest.raises(InvariantBroken, match="replace"):
        world.put(10)


def read_barrier_heartbeats(world: SnapshotCluster) -> list[tuple[NodeId, Heartbeat]]:
    """Send a read to the leader and return its heartbeats with their recipients."""
    world.handle(world.leader, ReadsRequested([(9, Read(1, Level.LINEARIZABLE, "l", b"", 0))]))
    sent = [(t.target, t.message) for t in world.messages if t.source == world.leader]
    world.settle()
    return [(node, message) for node, message in sent if isinstance(message, Heartbeat)]


def test_read_barrier_heartbeat_carries_the_bisection_digest_for_its_recipient() -> None:
    """With the digests meant for the other peer, bisection would never find the first slot."""
    world = SnapshotCluster(Limits())
    world.put(4)
    world.run(0.3)
    replica = world.replicas[world.leader]
    agreed = replica.executor.applied_through
    world.put_at_once(12)
    ((asked, _),) = read_barrier_heartbeats(world)
    (other,) = {1, 2, 3} - {world.leader, asked}
    for node, slot in ((other, agreed + 12), (asked, agreed + 4)):
        differs = StateDigest(slot, b"another state!!!")
        beat = Heartbeat(1, BALLOT_ZERO, False, agreed, NO_DIGEST, differs)
        replica.handle(Received(world.identity[node], beat), world.now)
    assert replica.status(world.now).differs == {other: agreed + 12, asked: agreed + 4}
    ((again, question),) = read_barrier_heartbeats(world)
    assert again == asked
    assert agreed < question.results.slot <= agreed + 4


def test_one_mismatching_peer_is_only_counted_but_two_stop_the_node() -> None:
    world = SnapshotCluster()
    world.put(12)
    follower, leader = world.follower, world.leader
    replica = world.replicas[leader]
    theirs = StateDigest(10, b"another state!!!")
    (other,) = {1, 2, 3} - {follower, leader}
    beat = Heartbeat(1, BALLOT_ZERO, False, 12, theirs)
    replica.handle(Received(world.identity[follower], beat), world.now)
    status = replica.status(world.now)
    assert status.dropped == {"another state at an equal slot": 1}
    assert status.differs == {}
    with pytest.raises(InvariantBroken, match=f"nodes {min(other, follower)}, "):
        replica.handle(Received(world.identity[other], beat), world.now)


# --- random event sequences ---


@pytest.mark.slow
@settings(max_examples=25)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["put", "deaf", "restart", "lose snapshot", "pause", "take", "some"]),
            st.integers(1, 3),
            st.integers(1, 12),
        ),
        max_size=12,
    )
)
def test_nodes_converge_after_random_restarts_fetches_and_snapshot_losses(
    steps: list[tuple[str, int, int]],
) -> None:
    """One node at a time is disturbed; nothing that was answered is lost, and all end equal."""
    world = SnapshotCluster()
    for step, node, number in steps:
        if step in {"put", "deaf"}:
            world.put(number, without=node if step == "deaf" and node != world.leader else 0)
        elif step in {"restart", "lose snapshot"}:
            if step == "lose snapshot":
                world.run(3.0)  # or the state could be lost on all who had it
            world.stop(node)
            if step == "lose snapshot":
                world.snapshots.pop(node, None)
            world.start(node)
        elif step == "pause":
            world.run(0.1 * number, lambda t: node not in (t.source, t.target))  # noqa: B023
        elif step == "take":
            world.send_admin(node, TakeSnapshot(1))
        else:  # deliver only part of what is in flight
            world.deliver(lambda t: t.target == node)  # noqa: B023
    world.run(5.0)
    answered = {
        result.data: result.request
        for _, _, m in world.replies
        if isinstance(m, Results)
        for result in m.results
    }
    world.put(1)
    world.run(1.0)
    entries = world.entries(world.leader).split()
    assert [world.entries(n).split() for n in (1, 2, 3)] == [entries] * 3
    assert len({world.replicas[n].digest() for n in (1, 2, 3)}) == 1
    for place, request in answered.items():
        assert entries[int(place) - 1] == b"c%d" % request
    for replica in world.replicas.values():
        compacted, snapshot = replica.acceptor.compacted_through, replica.snapshots.digest.slot
        assert compacted <= snapshot <= replica.executor.applied_through
