"""Rehearsals of a migration on every member, and the operator's hold on a version."""

from __future__ import annotations

from collections import deque
from dataclasses import replace

import pytest

from paxos import codec
from paxos.core.config import FEATURE
from paxos.core.errors import InvariantBroken, MachineIncompatible
from paxos.core.events import Received
from paxos.core.ids import Instant, Voter
from paxos.core.messages import (
    Activate,
    OpenSession,
    Reconfigure,
    Rehearse,
    Rehearsed,
    Results,
    Submit,
    TransferLeader,
)
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import rehearse
from paxos.core.serving.rehearsal import HASH_STEP_BYTES, RehearsalCoordinator
from paxos.core.serving.versions import MIGRATION_CHECK_BYTES
from paxos.core.state_machine import Stamp
from tests.core.serving.versioned_machines import (
    Broken,
    Letters,
    Notes,
    Notes2,
    Notes3,
    apply,
    executor_of,
    letters,
    running,
)


class DifferentMigration(Notes2):
    def migrate(self, at):
        self.notes.append(b"migrated differently")


class DataDependentMigration(Notes2):
    """Its migration fails, after a change, while the last note is ``bad``."""

    def migrate(self, at):
        super().migrate(at)
        if self.notes[-2].startswith(b"bad"):
            raise ValueError("bad note")


def typed_2(**members):
    return letters(b"a", machine_version=2, **members)


def hold(fleet, is_held=True):
    latest = fleet.configuration(fleet.leader)
    wanted = replace(latest, version=latest.version + 1, holds_versions=is_held)
    fleet.send_admin(fleet.leader, Reconfigure(1, wanted))


def held(code):
    fleet = running(Notes, Notes, Notes)
    hold(fleet)
    fleet.run(1.0)
    fleet.deploy(code)
    return fleet


def until_rehearsal(fleet, *, is_final):
    """Run until the leader has begun that rehearsal. It receives no report of it."""
    rehearsals = fleet.replicas[fleet.leader].activation.rehearsals
    before = fleet.replicas[fleet.leader].executor.applied_through

    def has_begun():
        own = rehearsals._local_rehearsals.get("m")
        return own is not None and own.slot > before and bool(own.entry.agreed) == is_final

    while not has_begun():
        fleet.run(0.05, lambda transit: not (has_begun() and is_report(transit)))


def log_of(fleet):
    replica = fleet.replicas[fleet.leader]
    return [
        replica.acceptor.entry_at(slot).value
        for slot in range(1, replica.learner.decided_through + 1)
    ]


def is_report(transit):
    return isinstance(transit.message, Rehearsed)


def send(fleet, command):
    """Submit a command, and return a function that returns its results so far."""
    fleet.sent += 1
    number = fleet.sent
    fleet.submit(fleet.leader, 7, Submit(fleet.session, number, 0, "m", (command,)))
    return lambda: [
        result.data
        for _, _, answer in fleet.replies
        if isinstance(answer, Results)
        for result in answer.results
        if result.request == number
    ]


# --- every member ---------------------------------------------------------------------------------


@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1), (2, 3, 1)], ids=str)
def test_corrected_migration_takes_effect_only_when_every_member_has_it(order):
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Broken)
    assert fleet.status(1).migration_error == "ZeroDivisionError()"
    for node in order:
        assert fleet.write(b"b") == b"b v1"
        fleet.deploy(Notes2, node)
        fleet.send_admin(fleet.leader, TransferLeader(1, node))
        fleet.run(2.0)
    assert fleet.write(b"c") == b"c v2"
    assert len(fleet.notes()) == 6


def test_diverging_migration_is_not_activated_and_can_be_rolled_back():
    fleet = running(Notes2, Notes2, Notes)
    fleet.deploy(DifferentMigration, 3)
    assert "differs between node 1, 2 and node 3" in fleet.status(fleet.leader).migration_error
    assert fleet.write(b"b") == b"b v1"
    fleet.deploy(Notes)
    assert fleet.notes() == (b"a v1", b"b v1")


@pytest.mark.slow
def test_failed_rehearsal_is_repeated_only_on_request():
    fleet = running(Letters, Letters, Letters)
    fleet.deploy(typed_2(migration_error=KeyError("x")))
    fleet.write(b"a")
    fleet.send_admin(fleet.leader, TransferLeader(1, fleet.follower))
    fleet.run(70.0, step=0.1)
    assert [each.rehearsals for each in fleet.machine.values()] == [1, 1, 1]
    for machine in fleet.machine.values():
        machine.migration_error = None
    hold(fleet, is_held=False)
    fleet.run(2.0)
    assert fleet.versions() == [2, 2, 2]
    assert (fleet.status(1).migration_error, fleet.status(1).rehearsed) == ("", 0)


def test_non_bytes_migrated_state_fails_the_rehearsal():
    fleet = running(Letters, Letters, Letters)
    fleet.deploy(typed_2(rehearse=lambda *_: ["not bytes"]))
    assert fleet.versions() == [1, 1, 1]
    assert "TypeError" in fleet.status(1).migration_error


def test_conflicting_schemas_prevent_the_migration_rehearsal():
    fleet = running(Letters, Letters, Letters)
    fleet.deploy(typed_2(common_schema=lambda *_: None))
    assert (fleet.versions(), fleet.machine[fleet.leader].rehearsals) == ([1, 1, 1], 0)


def test_large_migrated_state_is_hashed_incrementally_while_commands_continue():
    read = []

    def chunks(self, version, at):
        for _ in range(40):
            read.append(self)
            yield b"x" * HASH_STEP_BYTES

    fleet = running(Letters, Letters, Letters)
    hold(fleet)
    fleet.deploy(typed_2(rehearse=chunks))
    read.clear()
    hold(fleet, is_held=False)
    until_rehearsal(fleet, is_final=False)
    assert fleet.status(fleet.leader).migration_error == ""
    results = send(fleet, b"a")
    fleet.run(0.05)
    assert results() == [b"a v1"]
    assert 0 < len(read) < 3 * 40
    fleet.run(3.0)
    assert fleet.versions() == [2, 2, 2]
    assert len(read) == 3 * (40 + MIGRATION_CHECK_BYTES // HASH_STEP_BYTES)


def test_rehearsals_of_two_state_machines_run_concurrently():
    executor = Executor({"a": Notes2(), "b": Notes2()}, codec.unpack_batch, 10, 10)
    apply(executor, OpenSession(1))
    rehearsals = RehearsalCoordinator(Voter(1, 1), executor, 0.5)
    for name in "ab":
        rehearsals.begin(Rehearse(name, 2, b""))
        assert rehearsals.advance(Instant(1.0, 0, 0))
    assert (rehearsals.rehearsed_version("a"), rehearsals.rehearsed_version("b")) == (2, 2)


def test_startup_replay_skips_migration_rehearsals():
    fleet = running(Letters, Letters, Letters)
    fleet.deploy(typed_2(migration_error=KeyError("x")))
    fleet.write(b"a")
    fleet.write(b"a")
    fleet.deploy(typed_2(), 3)
    assert fleet.machine[3].rehearsals == 0


def test_rehearsal_messages_for_an_unknown_state_machine_or_version_are_ignored():
    fleet = running(Notes2, Notes2, Notes)
    fleet.handle(1, Received(fleet.identity[2], Rehearsed("other", 2, 1, 1, b"")))
    for node, entry in ((3, Rehearse("m", 2, b"")), (1, Rehearse("m", 2, b"not agreed"))):
        rehearsals = fleet.replicas[node].activation.rehearsals
        rehearsals.begin(entry)
        assert not any(report.slot for report in rehearsals.reports())


# --- between the rehearsal and the switch ---------------------------------------------------------


def test_late_write_that_breaks_the_migration_does_not_stop_any_node():
    fleet = held(DataDependentMigration)
    hold(fleet, is_held=False)
    until_rehearsal(fleet, is_final=False)
    send(fleet, b"bad")
    fleet.run(2.0)
    assert fleet.status(1).migration_error == "ValueError('bad note')"
    assert fleet.notes() == (b"a v1", b"bad v1")
    fleet.deploy(Notes2, 1)  # corrected code replays the log
    assert fleet.write(b"bad") == b"bad v1"
    fleet.deploy(Notes2, 2, 3)
    assert fleet.write(b"c") == b"c v2"


def test_commands_are_paused_until_activation_even_across_a_failover():
    fleet = held(DataDependentMigration)
    hold(fleet, is_held=False)
    until_rehearsal(fleet, is_final=True)
    slot, successor = fleet.replicas[fleet.leader].executor.applied_through, fleet.follower
    fleet.run(0.1, lambda transit: not is_report(transit))
    fleet.send_admin(fleet.leader, TransferLeader(1, successor))
    fleet.run(0.1, lambda transit: not is_report(transit))
    assert fleet.leader == successor
    results = send(fleet, b"bad")
    fleet.run(1.0)
    assert (results(), fleet.status(1).activated_at) == ([b"bad v2"], slot + 1)


@pytest.mark.parametrize("code", [Notes, DifferentMigration, Broken])
def test_code_change_after_the_final_rehearsal_prevents_activation(code):
    fleet = held(Notes2)
    hold(fleet, is_held=False)
    until_rehearsal(fleet, is_final=True)
    node = fleet.follower
    fleet.stop(node)
    results = send(fleet, b"b")
    fleet.run(0.2)
    assert not results()
    fleet.run(2.0)
    assert results() == [b"b v1"]  # the pause is limited
    fleet.deploy(code, node)
    assert fleet.write(b"c") == b"c v1"


def test_due_timer_does_not_change_state_between_final_rehearsal_and_migration():
    seen = []

    class Timed(Notes):
        def due(self):
            return 0

        def pass_time(self, at):
            self.notes.append(b"tick")

    class Timed2(Timed):
        machine_version = 2

        def migrate(self, at):
            seen.append((tuple(self.notes), at, at.calendar, at.feature, at.version))

    fleet = running(Timed, Timed, Timed)
    fleet.deploy(Timed2)
    assert fleet.versions() == [2, 2, 2]
    assert len(set(seen[-6:])) == 1


class Unstorable(Notes2):
    error = TypeError

    def snapshot(self):
        raise self.error


@pytest.mark.parametrize(
    ("code", "why"),
    [(Notes2, "gives a different result"), (Broken, "raised Zero"), (Unstorable, "be stored")],
)
def test_node_whose_migration_differs_from_the_cluster_stops_at_activation(code, why):
    executor = executor_of(code())
    apply(executor, OpenSession(1))
    apply(executor, Rehearse("m", 2, b""))
    with pytest.raises(MachineIncompatible, match=why):
        apply(executor, Activate("m", 1, 2, b"", b"another digest"))


def test_memory_error_in_the_migration_check_propagates():
    executor = executor_of(type("Large", (Unstorable,), {"error": MemoryError})())
    apply(executor, OpenSession(1))
    with pytest.raises(MemoryError):
        apply(executor, Activate("m", 1, 2, b"", b"digest"))


def test_log_replay_reproduces_the_migration():
    fleet = running(Notes2, Notes2, Notes)
    fleet.deploy(Notes2, 3)
    machine = Notes3()
    executor = executor_of(machine)
    for slot, value in enumerate(log_of(fleet), 1):
        executor.apply(slot, value, FEATURE)
    assert tuple(machine.notes) == fleet.notes()


# --- the hold -------------------------------------------------------------------------------------


def test_version_hold_survives_restarts_and_snapshots_until_released():
    fleet = held(Notes2)
    fleet.snapshot_all()
    fleet.deploy(Notes2)
    assert fleet.write(b"b") == b"b v1"
    assert [fleet.status(node).rehearsed for node in (1, 2, 3)] == [2, 2, 2]
    hold(fleet, is_held=False)
    fleet.run(2.0)
    assert fleet.write(b"c") == b"c v2"


# --- hand-written machines ------------------------------------------------------------------------


class InPlace(Notes2):
    def __init__(self):
        self.notes = deque()  # a copy of the machine shares it

    def restore(self, chunks):
        self.notes.clear()
        self.notes.extend(chunks)

    def migrate(self, at):
        super().migrate(at)
        self.is_migrated = True


def test_migration_rehearsal_does_not_mutate_containers_shared_with_live_state():
    machine = InPlace()
    machine.notes.append(b"a")
    assert list(rehearse("m", machine, 2, Stamp(5, 0, 0))) == [b"a", b"migrated to 2 at 5"]
    assert vars(machine) == {"notes": deque([b"a"])}


def test_rehearsal_skips_restore_for_a_state_machine_without_a_migration():
    machine = type("Plain", (Notes,), {"machine_version": 2, "restore": None})()
    assert list(rehearse("m", machine, 2, Stamp(5, 0, 0))) == []


def exits(self, at):
    raise SystemExit(1)


def yields(self, at):
    yield


@pytest.mark.parametrize(("migrate", "why"), [(exits, "SystemExit"), (yields, "did not run")])
def test_migration_that_exits_or_does_not_run_fails_the_rehearsal(migrate, why):
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(type("Odd", (Notes2,), {"migrate": migrate}))
    assert why in fleet.status(1).migration_error
    assert fleet.write(b"b") == b"b v1"


def test_restore_that_rejects_the_old_state_fails_the_rehearsal():
    class Strict(Notes2):
        def restore(self, chunks):
            self.notes.clear()
            self.notes += [b"%d" % int(chunk) for chunk in chunks]

    fleet = running(Notes, Notes, Notes)
    fleet.deploy(Strict)
    assert "ValueError" in fleet.status(1).migration_error
    assert fleet.notes() == (b"a v1",)


def test_restore_that_destroys_the_state_stops_the_node():
    class Destructive(Notes2):
        def __init__(self):
            self.notes = deque()

        def restore(self, chunks):
            self.notes.clear()
            raise ValueError

    fleet = running(Notes, Notes, Notes)
    with pytest.raises(InvariantBroken, match="cannot restore its snapshot: ValueError"):
        fleet.deploy(Destructive)
