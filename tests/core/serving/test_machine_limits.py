"""The limits of the built-in state machines as replicated state."""

from __future__ import annotations

import pytest

from paxos.core.errors import MachineIncompatible
from statemachines.common.quota import quota_command
from statemachines.edge_config import requests as config
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log import requests as tasks
from statemachines.task_log.format import TaskLogLimits
from statemachines.task_log.machine import TaskLog
from tests.core.serving.deployments import RosterFleet
from tests.core.serving.versioned_machines import Notes

LONG_PUT = config.put_command("k", b"x" * 500)


def store(**limits):
    return {"m": lambda: EdgeConfig(EdgeConfigLimits(**limits))}


def task_log(**limits):
    return {"m": lambda: TaskLog(TaskLogLimits(**limits))}


LOW, HIGH = store(value_bytes_max=100), store(value_bytes_max=1000)


def accepts(fleet, command=LONG_PUT, machine="m"):
    return b"the limit is" not in fleet.write(command, machine=machine)


def assert_converged(fleet):
    fleet.run(2.0)
    executors = [each.executor for each in fleet.replicas.values()]
    assert len({(each.results_digest, each.digest()) for each in executors}) == 1


def values(fleet, read):
    return {read(fleet.machine[node]["m"]) for node in fleet.replicas}


@pytest.mark.parametrize(("old", "new"), [(LOW, HIGH), (HIGH, LOW)], ids=["raised", "lowered"])
def test_lagging_node_with_new_limits_applies_earlier_slots_with_the_old_ones(old, new):
    fleet = RosterFleet(old, old, old)
    fleet.write(config.put_command("first", b""))
    fleet.stop(3)
    assert accepts(fleet) == (old is HIGH)
    fleet.deploy(new, 3)
    assert_converged(fleet)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_limits_change_once_every_member_has_them_and_a_replay_agrees(has_snapshot):
    fleet = RosterFleet(LOW, LOW, LOW)
    assert not accepts(fleet)
    if has_snapshot:
        fleet.snapshot_all()
    fleet.deploy(HIGH, 1, 2)
    assert not accepts(fleet)
    assert_converged(fleet)
    fleet.deploy(HIGH, 3)
    assert accepts(fleet)
    assert not any(each.activation.is_needed for each in fleet.replicas.values())
    fleet.deploy(LOW, 1)
    assert accepts(fleet)
    assert_converged(fleet)


def test_member_that_is_down_delays_new_limits():
    fleet = RosterFleet(LOW, LOW, LOW)
    assert not accepts(fleet)
    fleet.stop(3)
    fleet.deploy(HIGH, 1, 2)
    assert not accepts(fleet)


def test_new_cluster_whose_members_disagree_uses_the_limits_of_its_leader():
    fleet = RosterFleet(LOW, HIGH, LOW)
    assert accepts(fleet) == (fleet.code[fleet.leader] is HIGH)
    assert_converged(fleet)


def test_added_state_machine_starts_with_replicated_limits():
    old = {"m": Notes}
    fleet = RosterFleet(old, old, old)
    fleet.write(b"a")
    fleet.deploy(old | {"config": LOW["m"]})
    fleet.deploy(old | {"config": HIGH["m"]}, 1)
    assert not accepts(fleet, machine="config")
    assert_converged(fleet)


def test_task_log_changes_its_limits_at_one_slot():
    old, new = task_log(), task_log(payload_bytes_max=100, keep_changes=1, keep_finished=3)
    fleet = RosterFleet(old, old, old)
    specs = [tasks.task_spec(name, "k", b"x" * 500) for name in "abc"]
    submit = [tasks.submit_command([spec], wait_for_node=True) for spec in specs]
    assert accepts(fleet, submit[0])
    fleet.deploy(new, 1, 2)
    assert accepts(fleet, submit[1])
    assert_converged(fleet)
    fleet.deploy(new, 3)
    assert not accepts(fleet, submit[2])
    fleet.write(tasks.cancel_command("a"))
    assert values(fleet, lambda log: (len(log._store.changes), log._store.keep_finished)) == {
        (1, 3)
    }
    fleet.deploy(old, 1)
    assert_converged(fleet)


@pytest.mark.parametrize(
    ("code", "retention", "retain"),
    [
        (store, "keep_revisions", config.retain_command),
        (task_log, "keep_finished", tasks.retain_command),
    ],
)
def test_quota_and_retention_follow_the_limits_until_a_command_sets_them(code, retention, retain):
    def release(number):
        return code(state_bytes_max=number * 1000, **{retention: number})

    def read(machine):
        return machine.quota_usage().state_bytes_max, getattr(machine._store, retention)

    fleet = RosterFleet(release(5), release(6), release(7))
    fleet.snapshot_all()  # before the first batch, each has its own limits
    fleet.deploy(release(8), 1)
    fleet.write(b"")
    assert len(values(fleet, read)) == 1
    fleet.deploy(release(9))
    assert values(fleet, read) == {(9000, 9)}
    fleet.write(quota_command(1234, None))
    fleet.write(retain(3))
    fleet.deploy(release(10))
    assert values(fleet, read) == {(1234, 3)}
    assert_converged(fleet)


def test_key_stored_under_a_higher_limit_is_rejected_with_and_without_a_restore():
    limits = EdgeConfigLimits(key_bytes_max=2000)
    put = config.put_command("k" * 1500, b"", limits=limits)
    old = store(key_bytes_max=2000)
    fleet = RosterFleet(old, old, old)
    assert accepts(fleet, put)
    fleet.deploy(store())
    fleet.deploy(store(), 1)
    assert not accepts(fleet, put)
    assert_converged(fleet)


def test_code_that_cannot_read_the_limits_stops():
    fleet = RosterFleet(LOW, LOW, LOW)
    fleet.write(LONG_PUT)
    with pytest.raises(MachineIncompatible, match=r"'m'.*not valid TaskLogLimits"):
        fleet.deploy(task_log(), 1)
