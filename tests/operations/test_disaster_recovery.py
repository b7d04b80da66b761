"""Disaster recovery after quorum loss: which slots are kept, dropped and reported."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterable, Mapping
from contextlib import closing
from copy import replace
from itertools import combinations, product
from pathlib import Path

import pytest
import trio

from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.cluster.bootstrap import create_data_directory
from paxos.codec.snapshot import encode
from paxos.core.config import Change, Configuration, Member, Part
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums, QuorumSets
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, PeerLogRecord, Record
from paxos.core.consensus.value import NOOP, Value
from paxos.core.ids import Slot
from paxos.core.messages import LogEnd
from paxos.core.snapshot import Snapshot
from paxos.operations.bootstrap import BootstrapPlan, bootstrap_from_snapshot
from paxos.operations.disaster_recovery import (
    RecoveredState,
    build_snapshot,
    merge_sources,
    read_sources,
)
from paxos.operations.membership_plans import PlanRefused
from paxos.storage.base import Damage, Identity
from statemachines.edge_config.client import EdgeConfigClient
from tests.operations.states import MACHINES, memory_urls, running, state, values, writing

OLD, NEW = Ballot(3, 1), Ballot(5, 2)


@pytest.fixture
def file(tmp_path: Path) -> ClusterFile:
    return cluster_file.bootstrap_cluster(tmp_path / "old", replicas=3, machines=MACHINES)


def decided(slots: Mapping[Slot, Value]) -> list[Record]:
    return [DecidedRecord(slot, value) for slot, value in slots.items()]


def accepted(ballot: Ballot, slots: Mapping[Slot, Value]) -> list[Record]:
    return [AcceptedRecord(ballot, slot, value) for slot, value in slots.items()]


def fill(
    file: ClusterFile, node: int, records: Iterable[Record], snapshot: Snapshot | None = None
) -> None:
    """Put records, and a snapshot that compacts what is below it, into a node's directory."""
    storage = service.open_storage(file, node)
    storage.load()
    if snapshot is not None:
        writer = storage.begin_snapshot(snapshot.head.through)
        for piece in encode(snapshot):
            writer.write(piece)
        writer.finish()
        storage.compact(snapshot.head.through)
    storage.append(list(records))
    storage.sync()
    storage.close()


def recover_from(file: ClusterFile, *nodes: int) -> RecoveredState:
    return merge_sources(file, read_sources(file, [file.data_directory(node) for node in nodes]))


def slot_range(all_values: Mapping[Slot, Value], first: Slot, last: Slot) -> dict[Slot, Value]:
    return {slot: all_values[slot] for slot in range(first, last + 1)}


def test_recovery_keeps_and_distinguishes_decided_and_accepted_slots(
    file: ClusterFile,
) -> None:
    known = values(9)
    fill(file, 1, [*decided(slot_range(known, 1, 6)), *accepted(OLD, slot_range(known, 7, 9))])
    left = recover_from(file, 1)
    assert (left.through, left.decided_through, left.undecided_slots) == (9, 6, (7, 8, 9))
    assert (left.missing_nodes, left.dropped_slots) == ((2, 3), ())
    assert left.may_lose_writes
    assert not left.has_quorum


def test_recovery_prefers_a_decided_value_and_then_the_highest_ballot(
    file: ClusterFile,
) -> None:
    known = values(4)
    other = {slot: writing(slot - 1, "k", b"other") for slot in (3, 4)}
    fill(file, 1, [*decided(slot_range(known, 1, 2)), *accepted(OLD, other)])
    fill(file, 2, [*decided(slot_range(known, 1, 3)), *accepted(NEW, {4: known[4]})])
    left = recover_from(file, 1, 2)
    assert left.values == known
    fill(file, 3, decided(other))
    assert recover_from(file, 1, 3).values[4] == other[4]


def test_recovery_stops_at_the_first_gap_and_reports_dropped_slots(
    file: ClusterFile,
) -> None:
    known = values(9)
    fill(file, 1, [*decided(slot_range(known, 1, 4)), *accepted(OLD, slot_range(known, 6, 9))])
    left = recover_from(file, 1)
    assert (left.through, left.dropped_slots) == (4, (6, 7, 8, 9))
    fill(file, 2, accepted(OLD, {5: known[5]}))
    assert recover_from(file, 1, 2).through == 9


def test_recovery_replays_all_logs_on_top_of_the_latest_snapshot(file: ClusterFile) -> None:
    known = values(12)
    fill(file, 1, decided(slot_range(known, 8, 8)), state(7))
    fill(file, 2, decided(slot_range(known, 5, 12)), state(4))
    left = recover_from(file, 1, 2)
    assert (left.base_slot, left.through, left.decided_through) == (7, 12, 12)
    found = build_snapshot(file, left)
    expected = state(12)
    assert digest(found) == digest(expected)
    assert found.head.through == 12


def witness_snapshot(through: int) -> Snapshot:
    """What a witness keeps: a snapshot without state."""
    return Snapshot(state(through).head, tuple)


def test_recovery_does_not_use_a_witness_snapshot_as_state(file: ClusterFile) -> None:
    """The witness is ahead of every node with state, so the later slots are reported as lost."""
    known = values(9)
    fill(file, 1, decided(slot_range(known, 5, 6)), state(4))
    fill(file, 3, decided(slot_range(known, 8, 9)), witness_snapshot(7))
    left = recover_from(file, 1, 3)
    assert (left.base_slot, left.through, left.dropped_slots) == (4, 6, (8, 9))
    assert digest(build_snapshot(file, left)) == digest(state(6))
    with pytest.raises(PlanRefused, match="contain no state"):
        recover_from(file, 3)


def test_compacted_slots_that_no_node_has_are_reported_as_data_loss(
    file: ClusterFile,
) -> None:
    """A quorum without those slots cannot elect a leader, so recovery is needed."""
    fill(file, 1, decided(values(5)))
    fill(file, 2, [], witness_snapshot(7))
    left = recover_from(file, 1, 2)
    assert left.through == 5
    assert not left.has_quorum
    assert left.may_lose_writes
    fill(file, 1, decided(slot_range(values(7), 6, 7)))
    assert recover_from(file, 1, 2).has_quorum
    assert not recover_from(file, 1, 2).may_lose_writes


def digest(snapshot: Snapshot) -> str:
    total = hashlib.blake2b()
    for part in snapshot.parts():
        total.update(part.section.encode() + b"\0" + part.chunk)
    return total.hexdigest()


def test_surviving_quorum_is_detected(file: ClusterFile) -> None:
    for node in (1, 2, 3):
        fill(file, node, decided(values(3)))
    assert recover_from(file, 1, 2).has_quorum
    assert not recover_from(file, 3).has_quorum


def test_no_data_loss_if_every_write_quorum_has_a_surviving_node(tmp_path: Path) -> None:
    four = cluster_file.bootstrap_cluster(tmp_path / "four", replicas=4, machines=MACHINES)
    for node in (1, 2):
        fill(four, node, decided(values(3)))
    left = recover_from(four, 1, 2)
    assert not left.has_quorum
    assert not left.may_lose_writes
    assert recover_from(four, 1).may_lose_writes


def test_missing_nodes_are_computed_from_the_recovered_configuration(file: ClusterFile) -> None:
    before = file.configurations().latest
    gone = Member(9, 5, Part.VOTER, "tcp://127.0.0.1:7009")
    members = (before.members[0], gone)
    change = Configuration(2, Quorums.majority([each.voter for each in members]), members)
    known = values(file.alpha + 5)
    known[3] = Value(None, b"", Change(change))
    known = {slot: value for slot, value in known.items() if slot <= 3} | {
        slot: Value(None, b"") for slot in range(4, file.alpha + 6)
    }
    fill(file, 1, decided(known))
    left = recover_from(file, 1)
    assert [each.version for each in left.active_configurations] == [2]
    assert left.missing_nodes == (9,)


def change_to(file: ClusterFile, *nodes: int) -> Value:
    """A change that keeps only these voters. One that is not a founder has no directory."""
    before = file.configurations().latest
    members = tuple(before.member(node) or Member(node, 5) for node in nodes)
    quorums = Quorums.majority([each.voter for each in members])
    return Value(None, b"", Change(Configuration(2, quorums, members, next_node=20)))


def no_ops(first: Slot, last: Slot) -> dict[Slot, Value]:
    return dict.fromkeys(range(first, last + 1), NOOP)


def quorum_systems(voters):
    """Yield every valid pair of quorum sizes, and a grid, each with its quorums of both phases."""
    for phase1, phase2 in product(range(1, len(voters) + 1), repeat=2):
        if phase1 + phase2 > len(voters):
            quorums = Quorums(frozenset(voters), phase1, phase2)
            yield quorums, list(combinations(voters, phase1)), list(combinations(voters, phase2))
    rows = frozenset(map(frozenset, (voters[:2], voters[2:])))
    columns = frozenset(map(frozenset, (voters[::2], voters[1::2])))
    yield QuorumSets(frozenset(voters), rows, columns), rows, columns


def test_verdicts_hold_for_every_flexible_quorum_system_and_set_of_survivors(file) -> None:
    """With majorities, the quorums of both phases are equal, which hides a mix-up of the two.

    A voter with a corrupt slot can accept a new value for it, but cannot report its former vote.
    """
    members = tuple(Member(node, 5) for node in (4, 5, 6, 7))
    voters = [each.voter for each in members]
    fill(file, 1, decided(no_ops(1, file.alpha)))
    (template,) = read_sources(file, [file.data_directory(1)])
    open_slot = file.alpha + 1  # the first one of the new configuration
    damage = {"intact": None, "corrupt": Damage(((open_slot, open_slot),), False, ("corrupt",))}
    for quorums, phase1_quorums, phase2_quorums in quorum_systems(voters):
        change = Value(None, b"", Change(Configuration(2, quorums, members, next_node=20)))
        entries = template.entries | {1: replace(template.entries[1], value=change)}
        for states in product(["intact", "corrupt", "lost"], repeat=len(voters)):
            survivors = {v: s for v, s in zip(voters, states, strict=True) if s != "lost"}
            intact = {voter for voter in survivors if survivors[voter] == "intact"}
            if not survivors:
                continue
            sources = [
                replace(
                    template,
                    identity=Identity(file.cluster, *voter),
                    entries=entries,
                    damage=damage[survivors[voter]],
                )
                for voter in survivors
            ]
            left = merge_sources(file, sources)
            can_elect = any(map(intact.issuperset, phase1_quorums))
            can_decide = any(map(set(survivors).issuperset, phase2_quorums))
            is_write_hidden = any(map(intact.isdisjoint, phase2_quorums))
            assert left.may_lose_writes == is_write_hidden, (quorums, states)
            assert left.has_quorum == (can_elect and can_decide), (quorums, states)


def altered(file: ClusterFile, *nodes: int, **changes: object) -> RecoveredState:
    """Recover from these nodes, with changes to the first one's source."""
    first, *rest = read_sources(file, [file.data_directory(node) for node in nodes])
    return merge_sources(file, [replace(first, **changes), *rest])


@pytest.mark.parametrize("voters", [(1, 2), (1,)])
def test_former_voters_count_until_their_slots_are_known_to_be_decided(file, voters) -> None:
    """They may have chosen other values than the no-ops that the survivor has accepted."""
    filler = no_ops(2, file.alpha)
    fill(file, 1, [*decided({1: change_to(file, *voters)}), *accepted(OLD, filler)])
    left = recover_from(file, 1)
    assert [each.version for each in left.active_configurations] == [2]
    assert (left.may_lose_writes, left.has_quorum, left.missing_nodes) == (True, False, (2, 3))
    fill(file, 1, decided(filler))
    left = recover_from(file, 1)
    assert (left.may_lose_writes, left.has_quorum) == (False, voters == (1,))


@pytest.mark.parametrize("slot", [4, 6])
def test_accepted_change_to_lost_voters_leaves_no_quorum_even_after_a_gap(file, slot) -> None:
    for node in (1, 2):
        fill(file, node, [*decided(values(3)), *accepted(OLD, {slot: change_to(file, 1, 8, 9)})])
    assert not recover_from(file, 1, 2).has_quorum


def test_accepted_value_does_not_stand_in_for_a_slot_that_a_witness_has_compacted(file) -> None:
    stale = {5: writing(4, "k", b"never chosen")}
    fill(file, 1, [*decided(values(4)), *accepted(OLD, stale)])
    fill(file, 2, [], witness_snapshot(5))
    left = recover_from(file, 1, 2)
    assert (left.through, left.may_lose_writes, left.has_quorum) == (5, True, False)


@pytest.mark.parametrize(("lost", "is_open"), [(2, False), (4, True), (5, True), (6, True)])
def test_corrupt_slot_counts_unless_a_survivor_knows_its_decision(file, lost, is_open) -> None:
    known = values(5)
    for node in (1, 2):
        fill(file, node, [*decided(values(3)), *accepted(OLD, slot_range(known, 4, 5))])
    left = altered(file, 1, 2, damage=Damage(((lost, lost),), False, ("corrupt",)))
    assert (left.may_lose_writes, left.has_quorum) == (is_open, not is_open)


def test_decision_in_a_directory_that_cannot_start_gives_no_quorum(file) -> None:
    fill(file, 1, [], witness_snapshot(5))
    fill(file, 2, decided(values(4)))
    fill(file, 3, decided(values(5)))
    assert recover_from(file, 3, 1, 2).has_quorum
    left = altered(file, 3, 1, 2, damage=Damage((), True, ("corrupt",)))
    assert (left.through, left.may_lose_writes, left.has_quorum) == (5, False, False)


def test_file_copy_is_safe_only_if_its_node_has_not_run_since(file, tmp_path) -> None:
    for node in (1, 2, 3):
        fill(file, node, decided(values(3)))
    copy = shutil.copytree(file.data_directory(1), tmp_path / "copy")

    def verdict(*nodes):
        directories = [copy, *map(file.data_directory, nodes)]
        left = merge_sources(file, read_sources(file, directories))
        return left.may_lose_writes, left.decisive_copies, left.has_quorum

    assert verdict() == (True, (), False)
    assert verdict(2) == (True, (1,), True)
    assert verdict(2, 3) == (False, (), True)


@pytest.mark.parametrize("storage", ["segments", "sqlite"])
@pytest.mark.parametrize("position", ["same", "later", "of another history"])
def test_survivor_that_a_peer_has_seen_further_does_not_count(tmp_path, storage, position) -> None:
    """A snapshot of the whole disk keeps the files' IDs, so only its peers can tell."""
    file = cluster_file.bootstrap_cluster(tmp_path / "old", replicas=3, machines=MACHINES)
    file = replace(file, storage=storage)
    for node in (1, 2):
        shutil.rmtree(file.data_directory(node))
        create_data_directory(file, node)
    with closing(service.open_storage(file, 1)) as log:
        log.load()
        log.append(decided(values(3)))
        log.sync()
        end = log.log_end
    seen = {
        "same": end,
        "later": LogEnd(end.batch + 1, end.place),
        "of another history": LogEnd(end.batch, bytes(len(end.place))),
    }[position]
    voter = file.configurations().latest.voters[0]
    fill(file, 2, [*decided(values(3)), PeerLogRecord(voter, seen)])
    left = recover_from(file, 1, 2)
    assert (left.may_lose_writes, left.has_quorum) == (position != "same", position == "same")


def test_rollback_counts_even_if_the_survivor_has_harmless_damage(file) -> None:
    for node in (1, 2):
        later = PeerLogRecord(file.configurations().latest.voters[0], LogEnd(99, bytes(16)))
        fill(file, node, [*decided(values(3)), *[later] * (node == 2)])
    with min(file.data_directory(1).glob("segment-*.log")).open("r+b") as segment:
        segment.write(b"rot")
    left = recover_from(file, 1, 2)
    assert not left.sources[0].damage.hides_promise
    assert left.may_lose_writes


def test_empty_duplicate_or_foreign_directories_are_rejected(
    file: ClusterFile, tmp_path: Path
) -> None:
    with pytest.raises(PlanRefused, match="contain no state"):
        recover_from(file, 1, 2)
    with pytest.raises(PlanRefused, match="two directories belong to node 1"):
        recover_from(file, 1, 1)
    other = cluster_file.bootstrap_cluster(tmp_path / "other", replicas=1, machines=MACHINES)
    with pytest.raises(PlanRefused, match="belongs to cluster"):
        read_sources(file, [other.data_directory(1)])


def test_directory_that_a_node_still_uses_is_refused(file: ClusterFile) -> None:
    storage = service.open_storage(file, 1)
    try:
        with pytest.raises(PlanRefused, match="is still running"):
            recover_from(file, 1)
    finally:
        storage.close()


async def _read(file: ClusterFile) -> None:
    async with running(file) as client:
        found = await EdgeConfigClient(client).get("k")
        assert found.item is not None
        assert found.item.value == b"9"


@pytest.mark.slow
def test_recovered_cluster_serves_the_state_and_sources_are_unmodified(
    file: ClusterFile, tmp_path: Path
) -> None:
    known = values(9)
    fill(file, 1, [*decided(slot_range(known, 8, 8)), *accepted(OLD, {9: known[9]})], state(7))
    before = contents(file.data_directory(1))
    wanted = BootstrapPlan(tmp_path / "new", memory_urls(3), file, "segments")
    made = bootstrap_from_snapshot(build_snapshot(file, recover_from(file, 1)), wanted)
    assert contents(file.data_directory(1)) == before
    assert made.cluster != file.cluster
    trio.run(_read, made)


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}
