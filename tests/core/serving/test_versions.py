"""Versions of hand-written state machines, and of a minimal machine with a schema."""

from __future__ import annotations

from functools import partial

import pytest

from paxos import codec
from paxos.core.config import FEATURE, Part
from paxos.core.errors import (
    ConfigurationInvalid,
    InvariantBroken,
    MachineIncompatible,
    StatesDiffer,
)
from paxos.core.events import Received, SnapshotFetched
from paxos.core.limits import Limits
from paxos.core.messages import (
    Accept,
    Activate,
    AdminAnswer,
    CatchUp,
    Decided,
    OpenSession,
    Settled,
    SnapshotName,
    SnapshotOffer,
    Status,
    Submit,
    Support,
    Supports,
    TakeSnapshot,
)
from paxos.core.serving import versions
from paxos.core.serving.divergence.detector import DIGEST_NOT_COMPUTED
from paxos.core.serving.executor import Executor
from paxos.core.serving.results import REJECTED_PLACEHOLDER
from paxos.core.serving.version_activation import RECHECK_INTERVAL_S, SCHEMA_CACHE_SIZE
from paxos.core.serving.versions import describe_skipped_migration
from paxos.core.state_machine import CRASH_PREFIX, migrate_to_newest
from paxos.testing.stepped import WITNESS_ROLES
from tests.core.consensus.membership_helpers import change, member_roles, request_change
from tests.core.serving.versioned_machines import (
    Broken,
    Fleet,
    Letters,
    Notes,
    Notes2,
    Notes3,
    Only3,
    apply,
    executor_of,
    letters,
    running,
)


class Reworded(Notes):
    wording = "declined, with a longer explanation"


# --- versions -------------------------------------------------------------------------------------


def test_new_version_activates_at_one_slot_once_all_members_support_it():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes2, 1, 2)
    assert fleet.write(b"b") == b"b v1"
    fleet.deploy(Notes2, 3)
    assert fleet.write(b"c") == b"c v2"
    slot = fleet.status(1).activated_at
    assert fleet.notes() == (b"a v1", b"b v1", b"migrated to 2 at %d" % slot, b"c v2")
    assert {replica.snapshots.latest.through for replica in fleet.replicas.values()} == {slot}


def test_offline_member_delays_version_activation_despite_its_previous_report():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes2, 1, 2)
    fleet.stop(1)
    fleet.deploy(Notes2, 3)
    assert fleet.versions() == [1, 1]
    fleet.deploy(Notes, 1)  # it returns with the old code
    assert fleet.write(b"b") == b"b v1"


def test_outdated_learner_delays_version_activation_but_a_witness_does_not():
    fleet = running(Notes, Notes, Notes)
    fleet.code |= {4: Notes, 5: Notes}
    fleet.join(4)
    fleet.join(5, WITNESS_ROLES)
    change(fleet, member_roles([1, 2, 3], [4]) | {5: Part.WITNESS})
    fleet.deploy(Notes2, 1, 2, 3)
    assert fleet.write(b"b") == b"b v1"
    fleet.deploy(Notes2, 4)
    assert fleet.write(b"c") == b"c v2"


def test_version_activation_waits_for_a_pending_membership_change():
    fleet = running(Notes2, Notes2, Notes)
    fleet.stop(3)
    fleet.run(2.0)
    request_change(fleet, member_roles([1, 2, 3, 4]))  # node 4 does not exist, so the change waits
    fleet.deploy(Notes2, 3)
    assert fleet.versions() == [1, 1, 1]
    fleet.run(6.0)
    assert fleet.versions() == [2, 2, 2]


def test_lost_version_report_is_requested_again():
    fleet = running(Notes2, Notes2, Notes)
    fleet.stop(3)
    fleet.code[3] = Notes2
    fleet.start(3)
    fleet.run(2.0, lambda transit: not isinstance(transit.message, Supports))
    assert fleet.versions() == [1, 1, 1]
    fleet.run(0.5)
    assert fleet.versions() == [2, 2, 2]


def test_stale_report_from_before_a_restart_does_not_block_version_activation():
    fleet = running(Notes2, Notes2, Notes)
    fleet.stop(3)
    fleet.run(2.0)
    fleet.code[3] = Notes2
    fleet.start(3)
    fleet.settle()
    fleet.handle(fleet.leader, Received(fleet.identity[3], Supports(False, ())))
    fleet.run(RECHECK_INTERVAL_S + 1.0)
    assert fleet.versions() == [2, 2, 2]


def test_upgrade_runs_the_migrations_of_skipped_versions():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes3)
    assert [note[:13] for note in fleet.notes()[1:]] == [b"migrated to 2", b"migrated to 3"]


def test_new_cluster_starts_at_the_newest_version_despite_an_absent_member():
    fleet = Fleet(Notes3, Notes3, Notes3)
    assert fleet.write(b"a") == b"a v3"
    fleet = Fleet(Only3, Only3, Notes)
    assert fleet.status(1).version is None
    fleet.stop(3)
    fleet.run(2.0)
    assert fleet.write(b"a") == b"a v3"
    assert fleet.notes() == (b"a v3",)


def test_new_cluster_with_mixed_code_starts_at_the_common_version():
    assert Fleet(Notes3, Notes2, Notes3).write(b"a") == b"a v2"


def test_command_right_after_an_upgrade_runs_under_the_schema_of_the_new_level():
    class Leveled(Letters):
        known = b"ab"

        def common_schema(self, version, described, active, may_widen, feature):
            return self.known if feature == FEATURE else b"a"

    fleet = running(Leveled, Leveled, Leveled, feature=FEATURE - 1)
    assert fleet.write(b"b") == b"unknown"
    fleet.request_feature_level()
    fleet.settle()  # no time passes, so no heartbeat is due
    assert [a.status for _, _, a in fleet.replies if isinstance(a, AdminAnswer)] == [Status.DONE]
    assert fleet.write(b"b") == b"b v1"


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_old_code_refuses_to_start_after_activation_without_losing_data(has_snapshot):
    fleet = running(Notes2, Notes2, Notes2)
    if has_snapshot:
        fleet.snapshot_all()
    with pytest.raises(MachineIncompatible, match=r"'m' at slot \d+: version 2 is in force.* 1\."):
        fleet.deploy(Notes, 3)
    fleet.deploy(Notes2, 3)
    assert fleet.notes()[-1] == b"a v2"


def test_old_code_stops_when_catch_up_reaches_the_activation():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes2)
    fleet.code[4] = Notes
    fleet.join(4)
    request_change(fleet, member_roles([1, 2, 3], [4]))
    with pytest.raises(MachineIncompatible, match="cannot be rolled back"):
        fleet.run(2.0)


def test_code_without_the_active_version_refuses_to_start():
    fleet = running(Notes, Notes, Notes)
    with pytest.raises(MachineIncompatible, match=r"needs version 1.* only version 3 and later"):
        fleet.deploy(Only3, 3)


def test_member_without_the_old_code_joins_from_a_snapshot():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes3)
    fleet.deploy(Only3)
    assert fleet.replicas[1].acceptor.compacted_through == 0
    fleet.code[4] = Only3
    fleet.join(4)
    change(fleet, member_roles([1, 2, 3, 4]))
    assert fleet.write(b"b") == b"b v3"
    assert len(fleet.notes()) == 4


def test_peer_past_the_version_activation_slot_catches_up_from_the_log():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Notes2)
    fleet.write(b"b")
    slot = fleet.status(1).activated_at
    for after, answer in ((slot - 1, SnapshotOffer), (slot, Decided)):
        (send,) = fleet.replicas[1].handle(Received(fleet.identity[2], CatchUp(after)), fleet.now)
        assert isinstance(send.message, answer)


def test_member_without_a_removed_command_joins_from_a_snapshot():
    for removed_on in ((1, 2, 3), ()):
        fleet = running(*[letters(b"ab")] * 3)
        fleet.write(b"b")
        fleet.snapshot_all()
        for node in removed_on:
            fleet.deploy(Letters, node)
        fleet.code[4] = Letters
        fleet.join(4)
        change(fleet, member_roles([1, 2, 3, 4]))
        assert fleet.notes() == (b"a v1", b"b v1")


@pytest.mark.parametrize("others", ["restart before it", "restart with it", "keep the command"])
def test_lagging_member_without_a_removed_command_gets_a_snapshot(others):
    fleet = running(*[letters(b"ab")] * 3)
    fleet.stop(3)
    fleet.run(2.0)
    fleet.write(b"b")
    fleet.snapshot_all()
    if others == "restart before it":
        fleet.deploy(Letters, 1, 2)
    for node in (1, 2) if others == "restart with it" else ():
        fleet.stop(node)
        fleet.code[node] = Letters
        fleet.start(node)
    fleet.deploy(Letters, 3)
    assert fleet.notes() == (b"a v1", b"b v1")


def test_witness_does_not_serve_catch_up_for_slots_that_a_snapshot_covers():
    fleet = running(Letters, Letters, Letters)
    fleet.code[4] = Notes
    fleet.join(4, WITNESS_ROLES)
    change(fleet, member_roles([1, 2, 3]) | {4: Part.WITNESS})
    fleet.write(b"a")
    after = fleet.replicas[1].learner.decided_through - 1
    request = Received(fleet.identity[3], CatchUp(after))
    (send,) = fleet.replicas[4].handle(request, fleet.now)
    assert isinstance(send.message, Decided)
    fleet.send_admin(1, TakeSnapshot(1))
    fleet.run(1.0)
    assert not fleet.replicas[4].handle(request, fleet.now)


# --- schemas --------------------------------------------------------------------------------------


def test_new_command_is_refused_until_every_member_supports_it():
    fleet = running(Letters, Letters, Letters)
    fleet.deploy(letters(b"ab"), 1, 2)
    assert fleet.write(b"b") == b"unknown"
    assert fleet.status(1).disabled == ["b"]
    fleet.deploy(letters(b"ab"), 3)
    assert fleet.write(b"b") == b"b v1"


def test_unused_command_is_disabled_again_after_a_rollback():
    fleet = running(*[letters(b"ab")] * 3)
    fleet.deploy(Letters, fleet.follower)
    assert fleet.write(b"b") == b"unknown"
    assert fleet.notes() == (b"a v1",)


def test_incompatible_node_that_stops_during_catch_up_does_not_disable_commands():
    fleet = running(*[letters(b"ab")] * 3)
    node = fleet.follower
    fleet.stop(node)
    fleet.write(b"b")
    with pytest.raises(MachineIncompatible, match=r"no command b\. No data was lost"):
        fleet.deploy(Letters, node)
    fleet.stop(node)
    fleet.run(1.0)
    assert fleet.write(b"b") == b"b v1"


def test_conflicting_schemas_block_activation():
    fleet = running(Letters, Letters, Letters)
    before = fleet.status(1).activated_at
    fleet.stop(3)
    fleet.run(2.0)
    fleet.replicas[fleet.leader].executor.versions.typed_machine("m").common_schema = lambda *_: (
        None
    )
    fleet.deploy(letters(b"ab"), 3)
    assert fleet.status(1).activated_at == before


@pytest.mark.parametrize("has_changed_members", [True, False])
def test_removed_command_submitted_right_after_an_election_is_rejected(has_changed_members):
    fleet = running(*[letters(b"ab")] * 3)
    if has_changed_members:
        fleet.raise_feature_level()  # a new leader must settle this configuration again
    for node in (1, 2, 3):
        fleet.stop(node)
    for node in (1, 2, 3):
        fleet.code[node] = Letters
        fleet.start(node)
    while not fleet.leaders():
        fleet.run(0.05, lambda transit: not isinstance(transit.message, Accept | Settled))
    assert fleet.write(b"b") == b"unknown"


def test_commands_wait_for_the_schema_of_a_returning_member():
    fleet = running(*[letters(b"ab")] * 3)
    node = fleet.follower
    fleet.stop(node)
    fleet.code[node] = Letters
    fleet.start(node)
    fleet.settle(lambda transit: isinstance(transit.message, Supports))
    assert fleet.write(b"b") == b"unknown"


def test_leader_disables_a_command_missing_from_its_code_despite_a_schema_conflict():
    def common_schema(self, version, described, active, may_widen, feature):
        return None if b"x" in described else b"a"

    fleet = running(*[letters(b"ab")] * 3)
    leader = fleet.machine[fleet.leader]
    leader.common_schema = partial(common_schema, leader)
    report = Supports(False, (Support("m", 1, 1, b"x"),))
    fleet.replicas[fleet.leader].activation._schema_cache.clear()
    fleet.handle(fleet.leader, Received(fleet.identity[fleet.follower], report))
    fleet.run(0.5)
    assert fleet.status(1).disabled == ["b"]


def test_schema_comparison_cache_is_bounded():
    fleet = running(Letters, Letters, Letters)
    for number in range(3 * SCHEMA_CACHE_SIZE):
        report = Supports(False, (Support("m", 1, 1, b"a%d" % number),))
        fleet.handle(fleet.leader, Received(fleet.identity[fleet.follower], report))
    assert len(fleet.replicas[fleet.leader].activation._schema_cache) <= SCHEMA_CACHE_SIZE


def test_new_cluster_without_a_common_version_or_schema_skips_activation():
    assert Fleet(Letters, Letters, letters(b"b")).status(1).version is None
    assert Fleet(Only3, Only3, Notes).status(1).version is None


# --- the executor ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "entry",
    [
        Activate("m", 0, 3, b""),  # from a leader that took the cluster for new
        Activate("m", 1, 3, b""),  # derived from an earlier entry
        Activate("m", 2, 1, b""),
        Activate("other", 1, 3, b""),
    ],
    ids=str,
)
def test_outdated_activation_is_ignored(entry):
    executor = executor_of(Notes3())
    apply(executor, Activate("other", 0, 2, b""), OpenSession(1))
    apply(executor, Activate("m", 1, 2, b""))
    apply(executor, entry)
    assert executor.versions.active == {"m": (Activate("m", 1, 2, b""), 2)}


def test_timers_and_batches_receive_the_active_version():
    class Timed(Notes):
        machine_version = 2  # a change of behavior needs no migration

        def due(self):
            return None if self.notes else 0

        def pass_time(self, at):
            self.notes.append(b"timer v%d" % at.version)

        def apply(self, command, at):
            raise AssertionError("the commands arrive together")

        def apply_all(self, commands, at):
            self.notes.append(b"batch v%d" % at.moved_to(1).version)
            return commands

    machine = Timed()
    first = Activate("m", 0, 2, b"")
    apply(executor_of(machine), first, OpenSession(1), Submit(1, 1, 0, "m", (b"a", b"b")))
    assert machine.notes == [b"timer v2", b"batch v2"]


@pytest.mark.parametrize(
    ("machine", "why"), [(Notes, "this code is not"), (Letters, "at slot 1: the state differs")]
)
def test_node_stops_if_its_code_does_not_match_the_active_schema(machine, why):
    with pytest.raises(MachineIncompatible, match=why):
        apply(executor_of(machine()), Activate("m", 0, 1, b"!"))


def test_memory_error_in_a_migration_propagates():
    machine = Broken()
    machine.error = MemoryError
    with pytest.raises(MemoryError):
        apply(executor_of(machine), Activate("m", 0, 2, b""))


def test_snapshot_from_before_the_first_batch_has_no_version():
    restored = executor_of(Only3())
    assert restored.restore(executor_of(Only3()).snapshot(()))
    apply(restored, Activate("m", 0, 3, b""))
    assert restored.versions.version_of("m") == 3


@pytest.mark.parametrize(("oldest", "newest"), [(0, 1), (3, 2), (1, "2"), (True, 2), (1, 2**31)])
def test_invalid_versions_are_rejected(oldest, newest):
    machine = type("Odd", (Notes,), {"oldest_version": oldest, "machine_version": newest})()
    with pytest.raises(ConfigurationInvalid, match="Odd has oldest_version"):
        executor_of(machine)


def test_oversized_schemas_and_the_reserved_name_are_rejected():
    with pytest.raises(ConfigurationInvalid, match="delete the code of versions"):
        executor_of(letters(b"a" * (versions.SCHEMA_BYTES_MAX + 1))())
    with pytest.raises(InvariantBroken, match="no state machine can be named"):
        Executor({versions.VERSIONS_SECTION: Notes()}, codec.unpack_batch, 10, 10)


def test_standalone_state_machine_starts_at_its_newest_version():
    by_hand, typed = Notes3(), letters(b"a", machine_version=3)()
    assert (migrate_to_newest(by_hand), migrate_to_newest(typed), migrate_to_newest(Notes())) == (
        3,
        3,
        1,
    )
    assert (len(by_hand.notes), typed.notes) == (2, [])


def test_results_are_passed_to_the_callback_without_error_texts():
    executor, seen = executor_of(Notes()), []
    executor.on_results = lambda slot, pieces: seen.append((slot, pieces[2:]))
    apply(executor, OpenSession(1), Submit(1, 1, 0, "m", (b"a", b"refuse", b"crash")))
    assert seen == [(1, [b"a v1", REJECTED_PLACEHOLDER, CRASH_PREFIX.encode() + b"KeyError"])]


# --- error texts ----------------------------------------------------------------------------------


def test_changed_error_text_in_snapshots_is_not_treated_as_divergence():
    fleet = running(Notes, Notes, Reworded)
    fleet.write(b"refuse")
    fleet.snapshot_all()
    replicas = fleet.replicas.values()
    assert len({replica.snapshots.latest.digest for replica in replicas}) == 2
    assert len({(replica.snapshots.digest, replica.digest()) for replica in replicas}) == 1
    fleet.deploy(Reworded)
    assert not any(replica.snapshots.diverged_peers for replica in replicas)
    assert fleet.write(b"refuse", number=2).decode() in (Notes.wording, Reworded.wording)


@pytest.mark.parametrize("outcome", [b"", KeyError()], ids=["success", "crash"])
def test_command_rejected_on_only_one_node_counts_as_divergence(outcome):
    class Other(Notes):
        def apply(self, command, at):
            if command != b"refuse":
                return super().apply(command, at)
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

    fleet = running(Notes, Notes, Other)
    with pytest.raises(StatesDiffer):
        for _ in range(20):
            fleet.write(b"refuse")


def test_snapshot_that_arrives_too_late_to_be_restored_is_not_compared():
    fleet = running(Notes, Notes, Notes)
    node, other = fleet.follower, fleet.leader
    executor = fleet.replicas[other].executor
    through = executor.applied_through
    snapshot = executor.snapshot(())
    fetched = SnapshotFetched(SnapshotName(through, 1, b"x" * 16), snapshot)
    fleet.handle(node, fetched)
    assert fleet.replicas[node].snapshots.digest == (through, DIGEST_NOT_COMPUTED)
    fleet.send_admin(other, TakeSnapshot(1))
    fleet.run(2.0)
    assert all(not r.status(fleet.now).dropped for r in fleet.replicas.values())


def test_snapshot_that_outlasts_a_restore_of_its_slot_leaves_the_restored_digest():
    outvoted, peer = running(Notes, Notes, Notes), running(Notes, Notes, Notes)
    outvoted.write(b"a")
    peer.write(b"b")
    executor, other = outvoted.replicas[1].executor, peer.replicas[1].executor
    through = other.applied_through
    assert executor.applied_through == through
    timeline = peer.replicas[1].agreement.configurations.governing(through + 1)
    in_flight = executor.snapshot(timeline)
    executor.restore(other.snapshot(timeline))
    assert list(in_flight.parts())
    assert executor.snapshot_digests.get(through) == other.snapshot_digests.get(through) is not None


def test_only_the_latest_snapshot_digests_are_kept():
    fleet = running(Notes, Notes, Notes, limits=Limits(snapshot_entries=1))
    for _ in range(6):
        fleet.write(b"a")
    digests = fleet.replicas[1].executor.snapshot_digests
    assert digests.get(1) is None
    assert digests.get(fleet.replicas[1].snapshots.latest.through) is not None


def test_report_of_a_skipped_migration_names_its_machine_and_version():
    assert "state machine shop to version 2 will never run" in describe_skipped_migration("shop", 2)
