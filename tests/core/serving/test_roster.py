"""Adding a state machine to a running cluster by deploying code."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos import codec
from paxos.core.config import FEATURE, Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Voter
from paxos.core.messages import Activate, Reconfigure, Status
from paxos.core.serving import roster
from paxos.core.serving.executor import Executor
from paxos.core.serving.versions import encode_batch_item
from paxos.core.state_machine import UNKNOWN_MACHINE_PREFIX
from tests.core.serving import deployments
from tests.core.serving.versioned_machines import Broken, Notes, Notes2, Notes3, Only3, letters

OLD = {"m": Notes}
NEW = {"m": Notes, "audit": Notes}
REFUSED = f"{UNKNOWN_MACHINE_PREFIX} 'audit'; this cluster has: m".encode()
ACTIVE_CONFIGURATIONS = (
    Governing(1, Configuration(1, Quorums.majority([Voter(1, 1)]), feature=FEATURE)),
)


class Fleet(deployments.RosterFleet):
    def audit(self, command):
        return self.write(command, machine="audit")

    def audited(self):
        (notes,) = {tuple(self.machine[node]["audit"].notes) for node in self.replicas}
        return notes

    def hold(self, is_held):
        latest = self.configuration(self.leader)
        wanted = replace(latest, version=latest.version + 1, holds_versions=is_held)
        self.send_admin(self.leader, Reconfigure(1, wanted))
        self.run(2.0)


def running(**options):
    fleet = Fleet(OLD, OLD, OLD, **options)
    fleet.write(b"a")
    return fleet


def executor(code, *batches):
    made = Executor({name: make() for name, make in code.items()}, codec.unpack_batch, 8, 8)
    for slot, entries in enumerate(batches, 1):
        made.apply(
            slot, Value(slot, b"".join(map(encode_batch_item, entries)), calendar=slot), FEATURE
        )
    return made


def test_state_machine_is_added_once_all_members_support_it():
    fleet = running()
    fleet.deploy(NEW, 1, 2)
    assert fleet.audit(b"early") == REFUSED
    assert fleet.replicas[1].status(fleet.now).machines["audit"].version == 0
    assert len({each.executor.digest() for each in fleet.replicas.values()}) == 1
    fleet.deploy(NEW, 3)  # it replays the refused command with the new code
    assert fleet.audit(b"b") == b"b v1"
    fleet.deploy(NEW)
    assert fleet.audited() == (b"b v1",)
    assert not any(each.activation.is_needed for each in fleet.replicas.values())


def test_pending_state_machine_survives_snapshots_and_can_be_rolled_back():
    fleet = running()
    fleet.deploy(NEW, 1, 2)
    fleet.snapshot_all()
    fleet.deploy(NEW, 1)
    fleet.deploy(OLD, 1, 2)
    assert fleet.write(b"b") == b"b v1"


def test_code_missing_an_added_state_machine_is_rejected():
    fleet = running()
    fleet.deploy(NEW)
    with pytest.raises(MachineIncompatible, match=r"'audit'.*cannot be renamed or removed"):
        fleet.deploy(OLD, 1)


def test_member_that_is_down_delays_adding_a_state_machine():
    fleet = running()
    fleet.stop(3)
    fleet.deploy(NEW, 1, 2)
    assert fleet.audit(b"b") == REFUSED


def test_version_hold_delays_adding_a_state_machine():
    fleet = running()
    fleet.hold(True)
    fleet.deploy(NEW)
    assert fleet.audit(b"b") == REFUSED
    fleet.hold(False)
    assert fleet.audit(b"c") == b"c v1"


@pytest.mark.parametrize("code", [(OLD, NEW, NEW), (NEW, OLD, NEW), (NEW, NEW, OLD)])
def test_new_cluster_starts_with_the_state_machines_common_to_all_members(code):
    fleet = Fleet(*code)
    assert fleet.audit(b"a") == REFUSED
    fleet.deploy(NEW, code.index(OLD) + 1)
    assert fleet.audit(b"b") == b"b v1"


@pytest.mark.parametrize(
    ("machine", "result"),
    [
        (Notes2, b"a v2"),
        (Only3, b"a v3"),
        (Broken, b"a v1"),
        (letters(b"a", machine_version=2), b"a v2"),
    ],
)
def test_added_state_machine_reaches_the_newest_version_that_works(machine, result):
    fleet = running()
    fleet.deploy({"m": Notes, "audit": machine})
    assert fleet.audit(b"a") == result
    assert fleet.audited()[-1] == result


def test_state_machine_with_mismatched_initial_versions_is_not_added():
    fleet = running()
    fleet.deploy({"m": Notes, "audit": Notes3}, 1, 2)
    fleet.deploy({"m": Notes, "audit": Only3}, 3)
    assert fleet.audit(b"a") == REFUSED


def test_pending_state_machine_serves_queries_from_its_initial_state():
    assert executor(NEW, [roster.make_entry(0, OLD)]).query("audit", b"") == (Status.DONE, b"")


def test_stale_request_to_add_a_state_machine_is_ignored():
    outdated = [roster.make_entry(2, NEW), Activate("audit", 0, 1, b"")]
    versions = executor(NEW, [roster.make_entry(0, OLD)], outdated).versions
    assert (list(versions.running), list(versions.active)) == (["m"], [roster.ROSTER_NAME])


def test_node_stops_if_it_ran_a_state_machine_missing_from_the_initial_roster():
    log = ([], [roster.make_entry(1, OLD)])
    with pytest.raises(MachineIncompatible, match="Start the node once without it"):
        executor(NEW, *log)
    with pytest.raises(MachineIncompatible, match="Start the node once without it"):
        executor(NEW, []).restore(executor(OLD, *log).snapshot(ACTIVE_CONFIGURATIONS))


def test_lagging_node_adds_the_state_machine_from_a_snapshot():
    first = [roster.make_entry(0, OLD)]
    lagging, ahead = executor(NEW, first), executor(NEW, first, [roster.make_entry(1, NEW)])
    ahead.versions.machines["audit"].notes.append(b"kept")
    lagging.restore(ahead.snapshot(ACTIVE_CONFIGURATIONS))
    assert lagging.digest() == ahead.digest()


def test_initial_snapshot_can_be_restored_with_different_state_machines():
    source, target = executor({"one": Notes}), executor({"other": Notes})
    for each in (*source.versions.machines.values(), *target.versions.machines.values()):
        each.notes.append(b"initial")
    assert target.restore(source.snapshot(ACTIVE_CONFIGURATIONS))
    assert target.query("other", b"") == (Status.DONE, b"initial")
