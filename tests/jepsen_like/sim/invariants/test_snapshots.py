"""The checkers of snapshots, membership changes and node removal."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.invariants import ObservedNodeState
from paxos.core.config import Change, Configuration, Governing, Member, Part
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import DecidedRecord, Held, IssuedRecord, Recovered
from paxos.core.consensus.value import Value
from paxos.core.effects import Reply
from paxos.core.events import AdminRequested, SnapshotFetched
from paxos.core.ids import Voter
from paxos.core.messages import (
    AdminAnswer,
    Promise,
    Reconfigure,
    Settled,
    SnapshotName,
    Status,
)
from paxos.core.snapshot import Snapshot, SnapshotHead
from tests.jepsen_like.sim.scripted_cluster import (
    HIGH,
    JOINED,
    LOW,
    NEW,
    ONE,
    TWO,
    VOTERS,
    ScriptedCluster,
    choose_change,
    violates,
)

INITIAL_CONFIGURATION = Configuration(1, Quorums.majority(VOTERS))
NAME = SnapshotName(3, 100, b"a" * 16)


def head(through: int, *governing: Governing) -> SnapshotHead:
    """Return the head of a snapshot."""
    return SnapshotHead(through, 1, 1, b"", governing or (Governing(1, INITIAL_CONFIGURATION),))


@pytest.fixture
def stage() -> ScriptedCluster:
    """Return three nodes, of which the first leads; alpha is 4."""
    stage = ScriptedCluster()
    stage.wins(LOW)
    return stage


# --- snapshots -----------------------------------------------------------------------------------


def test_checker_detects_snapshot_of_an_unapplied_slot(stage: ScriptedCluster) -> None:
    with violates(5):
        stage.checks.snapshots.on_save(stage.facts[1], head(1), stage.replica)


def test_checker_detects_snapshot_that_omits_an_active_configuration(
    stage: ScriptedCluster,
) -> None:
    choose_change(stage, 1, JOINED)
    stage.facts[1].runs_state_machines = False
    stage.replica.learner.install(2)
    both = (Governing(1, INITIAL_CONFIGURATION), Governing(5, JOINED))
    stage.checks.snapshots.on_save(stage.facts[1], head(2, *both), stage.replica)
    with violates(8):
        stage.checks.snapshots.on_save(stage.facts[1], head(2), stage.replica)


def test_checker_detects_different_snapshots_of_one_slot(stage: ScriptedCluster) -> None:
    snapshots, other = stage.checks.snapshots, NAME._replace(digest=b"b" * 16)
    snapshots.on_durable(stage.facts[1], NAME, True)
    snapshots.on_durable(stage.facts[2], NAME, True)
    snapshots.on_durable(stage.facts[3], other, False)  # a witness keeps no state
    with violates(6):
        snapshots.on_durable(stage.facts[3], other, True)


def test_checker_detects_compaction_above_the_durable_snapshot(stage: ScriptedCluster) -> None:
    stage.replica.learner.install(4)
    stage.checks.snapshots.on_durable(stage.facts[1], NAME, True)
    stage.checks.snapshots.on_compact(stage.facts[1], 3, stage.replica)
    with violates(5):
        stage.checks.snapshots.on_compact(stage.facts[1], 4, stage.replica)


def test_checker_detects_witness_compaction_without_a_quorum_of_snapshots(
    stage: ScriptedCluster,
) -> None:
    stage.replica.learner.install(3)
    stage.facts[3].runs_state_machines = False
    stage.checks.snapshots.on_durable(stage.facts[1], NAME, True)
    with violates(5):
        stage.checks.snapshots.on_compact(stage.facts[3], 3, stage.replica)
    stage.checks.snapshots.on_durable(stage.facts[2], NAME, True)
    stage.checks.snapshots.on_compact(stage.facts[3], 3, stage.replica)


def test_witness_compaction_is_checked_against_snapshot_coverage_at_save_time(
    stage: ScriptedCluster,
) -> None:
    """A later configuration may require more, but that is satisfied before its change completes."""
    stage.replica.learner.install(3)
    stage.facts[3].runs_state_machines = False
    for facts in (stage.facts[1], stage.facts[2]):
        stage.checks.snapshots.on_durable(facts, NAME, True)
    stage.checks.snapshots.on_save(stage.facts[3], head(3), stage.replica)
    stage.facts[2].snapshot_through = 0
    stage.checks.snapshots.on_compact(stage.facts[3], 3, stage.replica)
    assert stage.checks.coverage.counts["witness compacted"] == 1


def test_catch_up_by_snapshot_is_counted_for_coverage(stage: ScriptedCluster) -> None:
    event = SnapshotFetched(NAME, Snapshot(head(3), tuple))
    stage.checks.before_event(stage.facts[1], event, stage.replica)
    assert stage.checks.coverage.counts["caught up by a snapshot"] == 1
    assert stage.facts[1].restoring_snapshot_slot == 3


def test_checker_detects_promise_omitting_compacted_slot(stage: ScriptedCluster) -> None:
    stage.chooses(LOW, 1, ONE)
    stage.writes(1, IssuedRecord(Ballot(3, 1)))
    stage.replica.learner.install(1)
    facts = stage.facts[2]
    facts.durable_promised = HIGH
    stage.leaves(2, Promise(HIGH, 0, None, 1, 1, 0, ()))
    with violates(10):
        stage.leaves(2, Promise(HIGH, 0, None, 1, 0, 0, ()))


def test_checker_detects_promise_omitting_corrupt_slot(stage: ScriptedCluster) -> None:
    stage.chooses(LOW, 1, ONE)
    stage.facts[2].durable_promised = HIGH
    stage.leaves(2, Promise(HIGH, 0, None, 0, 0, 0, (), ((1, 3),)))
    with violates(10):
        stage.leaves(2, Promise(HIGH, 0, None, 0, 0, 0, (), ((2, 3),)))


def test_promise_does_not_count_for_its_corrupt_slots(stage: ScriptedCluster) -> None:
    stage.writes(2, IssuedRecord(HIGH))
    for voter, unknown in ((VOTERS[0], ()), (VOTERS[1], ((2, 2),))):
        stage.arrives(2, voter, Promise(HIGH, 0, None, 0, 0, 0, (), unknown))
    stage.proposes(HIGH, 1, ONE)
    with violates(8):
        stage.proposes(HIGH, 2, TWO)
    assert stage.checks.coverage.counts["promise did not count for an unknown slot"] == 1


def test_promise_does_not_count_until_its_compacted_slots_are_learned(
    stage: ScriptedCluster,
) -> None:
    stage.writes(2, IssuedRecord(HIGH))
    for voter in VOTERS[:2]:
        stage.arrives(2, voter, Promise(HIGH, 0, None, 5, 5, 0, ()))
    with violates(8):
        stage.proposes(HIGH, 1, ONE)
    stage.replica.learner.install(5)
    stage.proposes(HIGH, 6, ONE)


def test_corrupt_slots_are_tracked_until_a_decision_repairs_them(stage: ScriptedCluster) -> None:
    stage.chooses(LOW, 1, ONE)
    stage.chooses(LOW, 2, TWO)
    facts = stage.facts[1]
    kept = Recovered(LOW, held={2: Held(LOW, TWO, False)}, unknown=((1, 2),))
    stage.checks.on_disk_loaded(facts, (), False, kept)
    assert (list(facts.accepted), list(facts.corrupt_slots)) == ([2], [1, 2])
    stage.writes(1, DecidedRecord(1, ONE))
    assert list(facts.corrupt_slots) == [2]
    assert stage.checks.coverage.counts["unknown slot was mended by its decided value"] == 1


# --- changes -------------------------------------------------------------------------------------


def test_votes_are_counted_by_the_new_configuration_after_alpha_slots(
    stage: ScriptedCluster,
) -> None:
    choose_change(stage, 1, JOINED)
    timeline = stage.checks.timeline
    assert (timeline.at(4), timeline.at(5)) == (INITIAL_CONFIGURATION, JOINED)
    for slot in (2, 3, 4):
        stage.chooses(LOW, slot, Value(slot, b"x"))
    stage.replica.learner.install(4)
    stage.arrives(1, VOTERS[2], Promise(LOW, 0, None, 0, 0, 0, ()))
    stage.chooses(LOW, 5, ONE)
    assert 5 not in stage.checks.ledger.chosen  # two of four are no quorum


def test_two_changes_within_one_window_are_counted_for_coverage(stage: ScriptedCluster) -> None:
    choose_change(stage, 1, JOINED)
    mark = "two changes stood in one window"
    assert not stage.checks.coverage.counts[mark]
    choose_change(stage, 2, replace(JOINED, version=3))
    assert stage.checks.coverage.counts[mark] == 1
    governing = stage.checks.timeline.active_configurations(2)
    assert [(first, each.version) for first, each in governing] == [(1, 1), (5, 2), (6, 3)]


def test_change_based_on_an_outdated_version_is_ignored(stage: ScriptedCluster) -> None:
    choose_change(stage, 1, JOINED)
    choose_change(stage, 2, Configuration(2, Quorums(frozenset(VOTERS), 2, 2)))
    assert stage.checks.timeline.latest == JOINED
    assert stage.checks.coverage.counts["change was void"] == 1


def test_checker_detects_change_that_reuses_a_node_id(stage: ScriptedCluster) -> None:
    voters = (*VOTERS[:2], Voter(3, 99))
    with violates(8):
        choose_change(stage, 1, Configuration(2, Quorums.majority(voters), next_node=4))


def test_checker_detects_node_with_a_different_configuration(stage: ScriptedCluster) -> None:
    choose_change(stage, 1, JOINED)
    facts: ObservedNodeState = stage.facts[1]
    facts.configurations = stage.configurations
    with violates(8):
        stage.checks.timeline.check_node(facts.voter, 1, stage.configurations)
    stage.configurations.decide(1, Change(JOINED))
    stage.checks.timeline.check_node(facts.voter, 1, stage.configurations)


def ask(stage: ScriptedCluster, configuration: Configuration) -> None:
    request = Reconfigure(7, configuration)
    stage.checks.before_event(stage.facts[1], AdminRequested(9, request), stage.replica)


def answer(stage: ScriptedCluster, status: Status) -> None:
    reply = Reply(9, AdminAnswer(7, status, 1, ""))
    event = AdminRequested(9, Reconfigure(7, JOINED))
    stage.checks.on_reply(stage.facts[1], event, reply)


def test_checker_detects_membership_change_acknowledged_before_it_is_chosen(
    stage: ScriptedCluster,
) -> None:
    ask(stage, JOINED)
    with violates(10):
        answer(stage, Status.DONE)


def test_checker_detects_membership_change_acknowledged_before_voters_catch_up(
    stage: ScriptedCluster,
) -> None:
    ask(stage, JOINED)
    choose_change(stage, 1, JOINED)
    for slot in (2, 3, 4):
        stage.chooses(LOW, slot, Value(slot, b"x"))
    with violates(10):
        answer(stage, Status.DONE)
    ask(stage, JOINED)
    for node in (1, 2, 3):
        stage.facts[node].snapshot_through = 4
    answer(stage, Status.DONE)


def test_checker_detects_settled_message_sent_before_the_slots_are_durable(
    stage: ScriptedCluster,
) -> None:
    stage.facts[2].snapshot_through = 4
    stage.leaves(2, Settled(4))
    with violates(7):
        stage.leaves(2, Settled(5))


def test_voter_whose_disk_is_lost_joins_no_quorum_that_misses_a_decision(
    stage: ScriptedCluster,
) -> None:
    voters = (*VOTERS[1:], NEW)
    choose_change(stage, 1, Configuration(2, Quorums.majority(voters)))
    stage.checks.add(NEW).snapshot_through = stage.facts[2].snapshot_through = 1
    stage.facts[1].on_wipe()  # it was removed, so the slot depends on the new voters
    stage.checks.add(Voter(2, 99))  # node 2 returns with an empty disk
    stage.checks.check_recoverable()  # nodes 3 and 4 are the only quorum, and node 4 has the slot
    stage.checks.facts[NEW.node].on_wipe()
    with violates(10):
        stage.checks.check_recoverable()


def test_voter_wiped_after_confirming_a_change_still_counts_toward_it(
    stage: ScriptedCluster,
) -> None:
    choose_change(stage, 1, JOINED)
    for slot in (2, 3, 4):
        stage.chooses(LOW, slot, Value(slot, b"x"))
    for node in (1, 2, 3):
        stage.facts[node].snapshot_through = 4
    stage.leaves(3, Settled(4))
    stage.facts[3].on_wipe()
    ask(stage, JOINED)
    answer(stage, Status.DONE)
    stage.facts[2].on_wipe()
    ask(stage, JOINED)
    with violates(10):
        answer(stage, Status.DONE)


def test_rejected_change_passes_and_is_counted_for_coverage(stage: ScriptedCluster) -> None:
    ask(stage, JOINED)
    answer(stage, Status.REFUSED)
    assert stage.checks.coverage.counts["change was refused"] == 1


def test_removed_voters_may_be_wiped_once_the_new_voters_have_the_state(
    stage: ScriptedCluster,
) -> None:
    stage.chooses(LOW, 1, ONE)
    moved = Configuration(
        2, Quorums.majority(VOTERS[2:]), (Member(*VOTERS[0], Part.LEARNER), Member(*VOTERS[2]))
    )
    choose_change(stage, 2, moved)
    stage.checks.check_recoverable()
    stage.facts[1].on_wipe()
    stage.facts[2].on_wipe()
    with violates(10):
        stage.checks.check_recoverable()
    stage.facts[3].snapshot_through = 2
    stage.checks.check_recoverable()
    assert stage.checks.needed_configurations() != []


def test_checker_detects_campaign_of_a_removed_voter(stage: ScriptedCluster) -> None:
    gone = Configuration(
        2, Quorums.majority(VOTERS[:2]), tuple(Member(*voter) for voter in VOTERS[:2]), next_node=4
    )
    choose_change(stage, 1, gone)
    stage.facts[3].decided_through = 4
    with violates(13):
        stage.writes(3, IssuedRecord(Ballot(3, 3)))
